//! Defines a ledger, pays by name with a fee, refunds a part, and prints a statement. Running it again moves no money.
//!
//! `DRACHMA_ENDPOINTS=127.0.0.1:7101,127.0.0.1:7102 cargo run -p drachma-client --example payment`

use drachma_client::books::{Action, Amounts, Books, Create, Leg, Paging, Payment, Period, Rule};
use drachma_client::{Client, Options};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = std::env::var("DRACHMA_ENDPOINTS").map_or_else(|_| Options::default(), Options::from);
    let books = Books::new(Client::connect(options).await?);

    books.define_ledger(&"EUR".parse()?, 2, None).await?;
    books.create(&Create { rule: Rule::None, ..Create::new("EUR".parse()?, "bank".parse()?) }, None).await?;
    for name in ["customer:alice", "seller:bob", "fees"] {
        books.create(&Create::new("EUR".parse()?, name.parse()?), None).await?;
    }

    let deposit = Payment::of([Leg::parse("EUR", "bank", "customer:alice", "100.00")?]);
    let order = Payment::of([
        Leg::parse("EUR", "customer:alice", "seller:bob", "20.00")?,
        Leg::parse("EUR", "customer:alice", "fees", "0.20")?,
    ]);
    let refund =
        Action::Reverse { of: "order-4711".parse()?, amounts: Amounts::Each(vec!["5.00".parse()?, "0.00".parse()?]) };
    // Take each name from your own data. After any error that is not final, send the same payment under the same name.
    for (name, payment) in [("deposit-1", deposit), ("order-4711", order), ("refund-1", refund.into())] {
        let receipt = books.pay(&name.parse()?, &payment, None).await?;
        println!("{name}: committed{}", if receipt.replayed { " before" } else { "" });
    }

    let ledger = "EUR".parse()?;
    let alice = "customer:alice".parse()?;
    let statement = books.statement(&ledger, &alice, Period::default(), &Paging::default(), None).await?;
    for entry in statement.page.rows {
        println!("{} with {}, balance {}", entry.amount, entry.other, entry.balance);
    }
    Ok(())
}

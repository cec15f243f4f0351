//! Moves 10 from account 1 to account 2 and prints both balances before and after.
//!
//! `DRACHMA_ENDPOINTS=127.0.0.1:7101,127.0.0.1:7102 cargo run -p drachma-client --example transfer`

use drachma_client::{AccountId, Client, Options, Status, Transfer, new_id};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    // One client for the whole process. Clones are cheap and share its connections.
    let options = std::env::var("DRACHMA_ENDPOINTS").map_or_else(|_| Options::default(), Options::from);
    let client = Client::connect(options).await?;

    let debit = AccountId(1);
    let credit = AccountId(2);
    println!("before: {} and {}", balance(&client, debit).await?, balance(&client, credit).await?);

    // The id ensures that the transfer happens only once. Store it with the payment; then you can resend the transfer
    // as often as necessary, even after a crash.
    let id = new_id();
    let transfer = Transfer { id, debit, credit, amount: 10, ledger: 1, code: 1, ..Transfer::default() };

    let answer = client.transfer(transfer, None).await;
    match answer.status {
        Status::Committed => println!("committed: {id}"),
        Status::Rejected(reason) => println!("rejected: {id}: {reason}"),
        Status::Denied => println!("this user may not make the transfer: {id}"),
        Status::IdConflict(other) => println!("another transfer has this id: {id}: {other:?}"),
        // Not final: it may have committed, or may still do so. `settle` gets the final outcome, or cancels it.
        Status::Accepted | Status::Unavailable | Status::Unknown => {
            println!("not final: {id}: {:?}", answer.status);
            println!("settled: {:?}", client.settle((&transfer).into(), None).await.status);
        }
    }

    println!("after: {} and {}", balance(&client, debit).await?, balance(&client, credit).await?);
    Ok(())
}

/// The balance of an account as text.
async fn balance(client: &Client, account: AccountId) -> Result<String, String> {
    match client.read(account, None).await.account {
        Ok(Some(found)) => Ok(found.balance().to_string()),
        Ok(None) => Ok("no such account".to_owned()),
        Err(status) => Err(format!("account {account} cannot be read now: {status:?}")),
    }
}

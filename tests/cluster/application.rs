//! The Rust code of `docs/guides/http.md#test-an-application`.

use std::error::Error;
use std::process::Command;

use drachma_client::books::{Books, Create, Leg, Payment, Rule};
use drachma_client::{Client, Options};

const DRACHMA: &str = crate::support::BINARY;

/// A node in its own directory. It stops when this is dropped.
struct Node(tempfile::TempDir);

impl Node {
    async fn start() -> Result<(Node, Books), Box<dyn Error>> {
        let node = Node(tempfile::tempdir()?);
        node.run("up --single --port 0 --detach")?;
        let listed = node.run("node list --timeout 30s")?;
        let options = Options::from(listed["address"].as_str().ok_or("no address")?);
        let client = Client::connect(options.with_identity(node.0.path().join("data/tls/owner.pem"))).await?;
        Ok((node, Books::new(client)))
    }

    fn run(&self, line: &str) -> Result<serde_json::Value, Box<dyn Error>> {
        let output = Command::new(DRACHMA).args(line.split(' ')).arg("--output=json").current_dir(&self.0).output()?;
        if !output.status.success() {
            return Err(String::from_utf8(output.stderr)?.into());
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.run("down");
    }
}

#[tokio::test]
async fn a_repeated_top_up_pays_once() -> Result<(), Box<dyn Error>> {
    let (_node, books) = Node::start().await?;
    books.define_ledger(&"EUR".parse()?, 2, None).await?;
    books.create(&Create { rule: Rule::None, ..Create::new("EUR".parse()?, "bank".parse()?) }, None).await?;
    books.create(&Create::new("EUR".parse()?, "alice".parse()?), None).await?;
    for _ in 0..2 {
        books.pay(&"top-up-1".parse()?, &Payment::of([Leg::parse("EUR", "bank", "alice", "50.00")?]), None).await?;
    }
    let alice = books.account(&"EUR".parse()?, &"alice".parse()?, None).await?;
    assert_eq!(alice.balance.to_string(), "50.00");
    Ok(())
}

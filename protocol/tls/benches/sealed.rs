//! Encrypts and decrypts as a node does, for `bench/cost.sh`: `cargo bench --workspace --bench sealed -- PART ROUNDS`.
//!
//! A round of the part `sealed` is the frame of one transfer; a round of `sealed-batch` is a batch of 8,189.

use std::error::Error;
use std::time::Instant;

use drachma_protocol::ids::NodeId;
use drachma_tls::{Authority, Credentials, Domain, Incoming, Purpose, RecordLayer, connect};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let rounds: u32 = std::env::args().find_map(|word| word.parse().ok()).unwrap_or(1_000);
    let frame = vec![7; if std::env::args().any(|word| word == "sealed-batch") { 8_189 * 40 } else { 120 }];
    let node = Credentials::parse(&Authority::generate()?.node(&Domain::default(), NodeId(1), 1)?)?;
    let (near, far) = tokio::io::duplex(1 << 16);
    let accept = async { Incoming::read(far).await?.accept(&node).await };
    let ((client, _), (server, _)) = tokio::try_join!(connect(near, &node, None, Purpose::Peer), accept)?;
    let mut sender = RecordLayer::new(client.into_inner().1);
    let mut receiver = RecordLayer::new(server.into_inner().1);

    let mut sealed = Vec::new();
    let mut plain = Vec::new();
    let begun = Instant::now();
    for _ in 0..rounds {
        plain.clear();
        while plain.len() < frame.len() {
            sealed.clear();
            sender.seal(&frame[plain.len()..])?;
            sender.send(&mut sealed)?;
            receiver.open(&sealed, &mut plain)?;
        }
    }
    println!("{} bytes sealed and opened in {:?}", frame.len(), begun.elapsed() / rounds.max(1));
    Ok(())
}

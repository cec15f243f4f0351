//! The Rust client's interface for keys.

use std::collections::BTreeMap;
use std::time::Duration;

use drachma_client::books::{Books, Error, Leg, Payment};
use drachma_client::keys::{KeyError, KeyEvent};
use drachma_client::{Reason, Value};
use tokio::time::timeout;

use super::two_groups;
use crate::support::TIMEOUT;

const HOUR: Duration = Duration::from_secs(3600);

#[test]
fn writes_return_their_revisions_and_obey_their_conditions() {
    let cluster = two_groups("client-keys");
    let keys = cluster.client.keys();
    cluster.block_on(async {
        assert_eq!(keys.delete("a").if_exists().await, Err(KeyError::ConditionFailed));
        let first = keys.put_expiring("a", "x", HOUR).if_absent().await.unwrap();
        let entry = keys.get("a").await.unwrap().unwrap();
        assert_eq!((entry.value.as_bytes(), entry.revision, entry.expires_at.is_some()), (&b"x"[..], first, true));
        assert_eq!(keys.put("a", "y").if_revision(first).if_value("z").await, Err(KeyError::ConditionFailed));
        let second = keys.put("a", "y").if_revision(first).await.unwrap();
        assert_eq!(keys.delete("a").if_revision(first).await, Err(KeyError::ConditionFailed));
        assert_eq!(keys.add("a", 1).await, Err(KeyError::Rejected(Reason::NotANumber)));
        assert!(keys.delete("a").if_value("y").await.unwrap() > second);
        assert_eq!([keys.add("a", 5).await, keys.add("a", -7).await], [Ok(5), Ok(-2)]);
    });
}

#[test]
fn a_watch_that_begins_amid_writes_has_each_later_value_exactly_once() {
    const LAST: i64 = 30;
    let cluster = two_groups("client-watch");
    let keys = cluster.client.keys();
    let counters = ["n:1", "n:2", "n:3", "n:4"];
    let add_to_all = async || {
        for counter in counters {
            keys.add(counter, 1).await.unwrap();
        }
    };
    cluster.block_on(async {
        add_to_all().await;
        let mut watch = keys.watch("n:").await.unwrap();
        // The first page is read later, so these are in the list and in the stream.
        add_to_all().await;
        let write = async {
            for _ in 2..LAST {
                add_to_all().await;
            }
        };
        let follow = async {
            let mut seen = BTreeMap::new();
            while seen.len() < counters.len() || seen.values().any(|value| *value != Value::from(LAST)) {
                match watch.next().await.unwrap() {
                    KeyEvent::Put { key, entry } => {
                        let previous = seen.insert(key, entry.value.clone());
                        assert!(
                            previous.is_none_or(|previous| previous.number().map(|n| n + 1) == entry.value.number())
                        );
                    }
                    KeyEvent::Listed => assert_eq!(seen.len(), counters.len()),
                    deleted => panic!("{deleted:?}"),
                }
            }
        };
        timeout(TIMEOUT, async { tokio::join!(write, follow) }).await.unwrap();
    });
}

#[test]
fn only_the_holder_of_a_lock_can_pay() {
    let cluster = two_groups("client-lock");
    cluster.run_cli(0, "ledger define EUR --number 978 --scale 2");
    cluster.run_cli(0, "account create bank shop --ledger EUR --rule none");
    let keys = cluster.client.keys();
    let books = Books::new(cluster.client.clone());
    let pay = async |name: &str, condition| {
        let payment = Payment::of([Leg::parse("EUR", "bank", "shop", "1.00").unwrap()]);
        books.pay(&name.parse().unwrap(), &Payment { conditions: vec![condition], ..payment }, None).await
    };
    let scenario = async {
        let expired = keys.lock("lock", "a", Duration::from_millis(200)).await.unwrap();
        let mut holder = keys.lock("lock", "b", HOUR).await.unwrap();
        assert!(holder.token() > expired.token());
        assert!(matches!(pay("deposed", expired.condition()).await, Err(Error::Rejected(_))));
        assert_eq!(expired.release().await, Err(KeyError::LockLost));
        assert!(keys.try_lock("lock", "c", HOUR).await.unwrap().is_none());

        let token = holder.token();
        let condition = holder.condition();
        let finish = async {
            holder.renew().await.unwrap();
            pay("renewed", condition).await.unwrap();
            holder.release().await.unwrap();
        };
        let (next, ()) = tokio::join!(keys.lock("lock", "c", HOUR), finish);
        assert!(next.unwrap().token() > token);
    };
    cluster.block_on(async { timeout(TIMEOUT, scenario).await }).unwrap();
}

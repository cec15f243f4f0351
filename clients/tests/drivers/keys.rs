//! Makes the calls of `clients/tests/test_keys.py`.

use std::time::Duration;

use drachma_client::books::{Action, Books, Check, Error, Leg, Payment};
use drachma_client::keys::{KeyError, KeyEvent, KeyWrite, Lock, Watch};
use drachma_client::{
    Add, Client, Condition, Key, KeyEntry, Operation, Put, Reply, RevisionCondition, Transaction, new_id,
};
use drachma_formats::bytes::{from_hex, key_of, to_hex, value_of};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::{parsed, text};

/// What lasts from one call to the next.
#[derive(Default)]
pub(crate) struct Session {
    watch: Option<Watch>,
    held: Option<Held>,
}

/// A lock that a task renews, as the other clients do by themselves.
struct Held {
    condition: Check,
    stop: oneshot::Sender<()>,
    /// Ends when the lock is lost or released.
    keeper: JoinHandle<()>,
}

impl Held {
    fn new(mut lock: Lock, ttl: Duration) -> Held {
        let condition = lock.condition();
        let (stop, mut stopped) = oneshot::channel();
        let keeper = tokio::spawn(async move {
            while tokio::time::timeout(ttl / 3, &mut stopped).await.is_err() {
                if lock.renew().await == Err(KeyError::LockLost) {
                    break;
                }
            }
            assert!(matches!(lock.release().await, Ok(()) | Err(KeyError::LockLost)));
        });
        Held { condition, stop, keeper }
    }
}

impl Session {
    pub(crate) async fn answer(&mut self, client: &Client, line: &Value) -> Value {
        match self.call(client, line).await {
            Ok(mut result) => {
                result.as_object_mut().unwrap().entry("outcome").or_insert("done".into());
                result
            }
            Err(KeyError::ConditionFailed) => json!({"outcome": "condition_failed"}),
            Err(KeyError::Rejected(reason)) => json!({"outcome": "rejected", "code": reason.to_string()}),
            Err(KeyError::Invalid(_)) => json!({"outcome": "refused"}),
            Err(KeyError::ResultLost(_)) => json!({"outcome": "result_lost"}),
            Err(error) => json!({"outcome": "unknown", "message": error.to_string()}),
        }
    }

    async fn call(&mut self, client: &Client, line: &Value) -> Result<Value, KeyError> {
        let keys = client.keys();
        let key = bytes(&line["key"]);
        let value = bytes(&line["value"]);
        let ttl = line["ttl_ms"].as_u64().map(Duration::from_millis);
        Ok(match text(&line["action"]) {
            "get" => keys.get(key).await?.map_or(json!({}), |entry| {
                let expires = entry.expires_at.is_some();
                json!({"value": value_text(&entry), "revision": entry.revision.to_string(), "expires": expires})
            }),
            "put" => {
                let put = ttl.map_or_else(|| keys.put(&key, &value), |ttl| keys.put_expiring(&key, &value, ttl));
                json!({"revision": conditional(put, line).await?.to_string()})
            }
            "delete" => conditional(keys.delete(key), line).await.map(|_| json!({}))?,
            "add" => json!({"number": keys.add(key, line["delta"].as_i64().unwrap()).await?.to_string()}),
            "transact" => transact(client, line).await?,
            "list" => {
                let rows: Vec<_> = keys.list(key).await?.iter().map(|(key, entry)| row(key, entry)).collect();
                json!({"rows": rows})
            }
            "watch" => changes(self.watch.insert(keys.watch(key).await?), usize::MAX).await?,
            "changes" => changes(self.watch.as_mut().unwrap(), line["count"].as_u64().unwrap() as usize).await?,
            action @ ("lock" | "try_lock") => {
                let holder = str::from_utf8(&value).unwrap();
                let ttl = ttl.unwrap();
                let lock = if action == "lock" {
                    keys.lock(key, holder, ttl).await?
                } else {
                    keys.try_lock(key, holder, ttl).await?.ok_or(KeyError::ConditionFailed)?
                };
                let token = lock.token().to_string();
                self.held = Some(Held::new(lock, ttl));
                json!({"token": token})
            }
            "pay" => pay(client, line, self.held.as_ref().unwrap().condition.clone()).await,
            "wait_lost" => {
                // The keeper drops the receiver when it ends.
                self.held.as_mut().unwrap().stop.closed().await;
                json!({})
            }
            _ => {
                let Held { stop, keeper, .. } = self.held.take().unwrap();
                drop(stop);
                keeper.await.unwrap();
                json!({})
            }
        })
    }
}

fn bytes(digits: &Value) -> Vec<u8> {
    from_hex(text(digits)).unwrap()
}

fn value_text(entry: &KeyEntry) -> String {
    to_hex(entry.value.as_bytes())
}

fn row(key: &Key, entry: &KeyEntry) -> String {
    format!("{}={}", to_hex(key.as_bytes()), value_text(entry))
}

fn conditional(write: KeyWrite, line: &Value) -> KeyWrite {
    match parsed(&line["if_revision"]) {
        Some(revision) => write.if_revision(revision),
        None if line["if_absent"] == true => write.if_absent(),
        None => write,
    }
}

/// The next events of a watch, up to the end of its list.
async fn changes(watch: &mut Watch, count: usize) -> Result<Value, KeyError> {
    let mut rows = Vec::new();
    while rows.len() < count {
        match watch.next().await? {
            KeyEvent::Put { key, entry } => rows.push(row(&key, &entry)),
            KeyEvent::Deleted { key, .. } => rows.push(to_hex(key.as_bytes())),
            KeyEvent::Listed => break,
        }
    }
    Ok(json!({"rows": rows}))
}

async fn transact(client: &Client, line: &Value) -> Result<Value, KeyError> {
    let [key, other] = ["key", "other"].map(|member| key_of(bytes(&line[member])).unwrap());
    let revision = parsed(&line["if_revision"]).unwrap();
    let conditions = vec![Condition::Revision(RevisionCondition { key: key.clone(), revision })];
    let operations = vec![
        Operation::Get(key.clone()),
        Operation::Get(other.clone()),
        Operation::Append(Put::new(key, value_of(bytes(&line["value"])).unwrap())),
        Operation::Add(Add { key: other, delta: 2 }),
    ];
    let done = client.transact(&Transaction::new(new_id(), conditions, operations), None).await;
    let Some([Reply::Value(first), Reply::Value(second), Reply::Length(length), Reply::Number(sum)]) =
        done.replies.as_deref()
    else {
        return Err(done.status.into());
    };
    let reads = [first, second].map(|entry| entry.as_ref().map(value_text));
    Ok(json!({"revision": done.revision.unwrap().to_string(), "results": [length, sum], "reads": reads}))
}

async fn pay(client: &Client, line: &Value, condition: Check) -> Value {
    let leg = Leg::parse("EUR", text(&line["debit"]), text(&line["credit"]), "1.00").unwrap();
    let payment = Payment { transfers: vec![leg], conditions: vec![condition], ..Action::Pay.into() };
    match Books::new(client.clone()).pay(&parsed(&line["name"]).unwrap(), &payment, None).await {
        Ok(_) => json!({}),
        Err(Error::Rejected(receipt)) => json!({"outcome": "rejected", "code": crate::outcome(&receipt).1}),
        Err(error) => json!({"outcome": "unknown", "message": error.to_string()}),
    }
}

//! `drachma db`: everything that differs from the opening state, with the replicas side by side.

use std::collections::BTreeMap;

use clap::Args;
use drachma_admin::names::AccountNames;
use drachma_admin::replicas::Absence;
use drachma_formats::json::ByteString;
use drachma_protocol::ids::{AccountId, GroupId, NodeId, ShardId};
use drachma_protocol::message::operator::{AccountsCall, KeysCall, OperatorAnswer, OperatorCall};
use drachma_protocol::model::{Balance, Key, KeyEntry};
use serde::Serialize;

use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::names::ShownAccount;
use crate::cli::output::{self, Cell, Format, Object};
use crate::cli::{Context, target, text};

/// `drachma db`.
#[derive(Args, Clone, Debug)]
pub(crate) struct DbArgs {
    /// A node (n1), a group (g1), a list (n1,n2) or `all`
    #[arg(default_value = "all")]
    pub target: String,
}

/// Accounts or keys per request.
const PAGE: u32 = 1000;

/// The state of an account or key on a replica.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) enum ReplicaValue<V> {
    /// The value, which has changed since the cluster was created.
    Current(V),
    /// The value is still the initial one. For a key, that means that it does not exist.
    Opening,
    /// The node does not respond.
    Absent(Absence),
}

/// Everything on a replica that differs from the opening state, or why its node does not respond.
type ReplicaChanges<K, V> = Result<BTreeMap<K, V>, Absence>;

/// An account or key that differs from its opening state on some replica, with its state on each replica of its group.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct ComparisonRow<K, V> {
    /// The account or key.
    pub subject: K,
    /// By node.
    pub replicas: BTreeMap<NodeId, ReplicaValue<V>>,
}

/// Shows the changed accounts and then the keys, on each replica of a target. Only JSON has the internal keys.
///
/// # Errors
/// Exit status 2 if the target does not exist.
pub(crate) async fn db(context: &Context, target: &str) -> Outcome {
    let replicas = target::replicas(target, &context.topology()).map_err(Failure::usage)?;
    let mut accounts = BTreeMap::new();
    let mut keys = BTreeMap::new();
    for (group, node) in &replicas {
        let found = accounts_on(context, *group, *node).await;
        accounts.entry(*group).or_insert_with(Vec::new).push((*node, found));
        let found = keys_on(context, *group, *node).await;
        keys.entry(*group).or_insert_with(Vec::new).push((*node, found));
    }
    let accounts = with_names(context, changed(&accounts)).await;
    let mut keys = changed(&keys);
    match context.format {
        Format::Json => {
            for row in &accounts {
                output::json_line(&balances(context, row))?;
            }
            for row in &keys {
                output::json_line(&values(row))?;
            }
        }
        Format::Table => {
            print_table(&replicas, "account", &accounts, |account, state| account_cell(context, account, state))?;
            // Ledger settings and account metadata have their own commands.
            keys.retain(|row| !row.subject.is_reserved());
            if !keys.is_empty() {
                output::line("")?;
                print_table(&replicas, "key", &keys, |_, state| key_cell(state))?;
            }
        }
    }
    Ok(Exit::Done)
}

/// Looks up the accounts' names. Named accounts follow the numbered ones, in alphabetical order.
async fn with_names(
    context: &Context,
    rows: Vec<ComparisonRow<AccountId, Balance>>,
) -> Vec<ComparisonRow<ShownAccount, Balance>> {
    let names = AccountNames::of(&context.admin(), rows.iter().map(|row| row.subject)).await;
    let named =
        |ComparisonRow { subject, replicas }| ComparisonRow { subject: ShownAccount::new(subject, &names), replicas };
    let mut rows: Vec<_> = rows.into_iter().map(named).collect();
    rows.sort_by_cached_key(|row| row.subject.is_named().then(|| row.subject.to_string()));
    rows
}

/// The changed accounts or keys on each replica of a group.
type Replicas<K, V> = Vec<(NodeId, ReplicaChanges<K, V>)>;

/// Everything that differs from its opening state on one of these replicas, in order.
fn changed<K: Clone + Ord, V: Clone>(groups: &BTreeMap<GroupId, Replicas<K, V>>) -> Vec<ComparisonRow<K, V>> {
    let mut changed: Vec<ComparisonRow<K, V>> = groups.values().flat_map(|replicas| side_by_side(replicas)).collect();
    changed.sort_by(|one, other| one.subject.cmp(&other.subject));
    changed
}

fn side_by_side<K: Clone + Ord, V: Clone>(replicas: &[(NodeId, ReplicaChanges<K, V>)]) -> Vec<ComparisonRow<K, V>> {
    let mut all: Vec<&K> =
        replicas.iter().filter_map(|(_, found)| found.as_ref().ok()).flat_map(BTreeMap::keys).collect();
    all.sort_unstable();
    all.dedup();
    let state_of = |subject: &K, found: &ReplicaChanges<K, V>| match found {
        Err(absence) => ReplicaValue::Absent(*absence),
        Ok(found) => found.get(subject).map_or(ReplicaValue::Opening, |value| ReplicaValue::Current(value.clone())),
    };
    let row = |subject: &K| ComparisonRow {
        subject: subject.clone(),
        replicas: replicas.iter().map(|(node, found)| (*node, state_of(subject, found))).collect(),
    };
    all.into_iter().map(row).collect()
}

async fn accounts_on(context: &Context, group: GroupId, node: NodeId) -> ReplicaChanges<AccountId, Balance> {
    let mut found = BTreeMap::new();
    let mut from = Some(0);
    while let Some(position) = from {
        let call = AccountsCall { from: position, limit: PAGE, changed: true, reserved: false };
        match context.call(node, group, OperatorCall::Accounts(call)).await {
            Ok(OperatorAnswer::Accounts(page)) => {
                found.extend(page.accounts.iter().map(|account| (account.id, account.balance())));
                from = page.next;
            }
            _ => return Err(context.admin().absence(&[], node)),
        }
    }
    Ok(found)
}

async fn keys_on(context: &Context, group: GroupId, node: NodeId) -> ReplicaChanges<Key, KeyEntry> {
    let mut found = BTreeMap::new();
    let mut next = Some((ShardId(0), None));
    while let Some((shard, from)) = next {
        let call = KeysCall { shard, from, limit: PAGE };
        match context.call(node, group, OperatorCall::Keys(call)).await {
            Ok(OperatorAnswer::Keys(page)) => {
                found.extend(page.rows);
                next = page.next.map(|(shard, key)| (shard, Some(key)));
            }
            _ => return Err(context.admin().absence(&[], node)),
        }
    }
    Ok(found)
}

fn account_cell(context: &Context, account: &ShownAccount, state: &ReplicaValue<Balance>) -> Cell {
    let amount = |units| Cell::wide(account.amount(context.format, units));
    match state {
        ReplicaValue::Current(balance) => amount(*balance),
        ReplicaValue::Absent(absence) => Cell::text(absence),
        ReplicaValue::Opening if !context.verified => Cell::text("opening"),
        ReplicaValue::Opening => amount(Balance { negative: false, magnitude: opening(context, account.id) }),
    }
}

/// An account's balance when the cluster was created.
fn opening(context: &Context, account: AccountId) -> u128 {
    let is_initial = (1..=u128::from(context.settings.accounts())).contains(&account.0);
    if is_initial { context.settings.initial_balance() } else { 0 }
}

fn key_cell(state: &ReplicaValue<KeyEntry>) -> Cell {
    match state {
        ReplicaValue::Current(entry) => Cell::Text(text::brief(entry.value.as_bytes())),
        ReplicaValue::Opening => Cell::Absent,
        ReplicaValue::Absent(absence) => Cell::text(format!("({absence})")),
    }
}

/// The balances of an account, by node.
#[derive(Serialize)]
struct Balances {
    kind: &'static str,
    account: Cell,
    #[serde(flatten)]
    named: Object<&'static str, Cell>,
    replicas: Object<NodeId, Cell>,
}

/// The values of a key, by node. Values may have any text, including `down`, so nodes that do not respond are in a
/// separate field. A replica without the key is in neither.
#[derive(Serialize)]
struct Values {
    kind: &'static str,
    replicas: Object<NodeId, Cell>,
    key: Cell,
    revisions: Object<NodeId, Cell>,
    down: Vec<String>,
    /// The nodes that run, but do not respond because of a certificate.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refused: Vec<String>,
}

fn balances(context: &Context, row: &ComparisonRow<ShownAccount, Balance>) -> Balances {
    let account = &row.subject;
    Balances {
        kind: "balances",
        account: account.cell(Format::Json),
        named: Object(vec![("account_name", account.name()), ("ledger", account.ledger())]),
        replicas: by_node(row, |state| account_cell(context, account, state)),
    }
}

fn values(row: &ComparisonRow<Key, KeyEntry>) -> Values {
    let replicas = by_node(row, |state| match state {
        ReplicaValue::Current(entry) => Cell::Bytes(entry.value.as_bytes().to_vec()),
        ReplicaValue::Opening | ReplicaValue::Absent(_) => Cell::None,
    });
    let revisions = by_node(row, |state| match state {
        ReplicaValue::Current(entry) => Cell::wide(entry.revision),
        ReplicaValue::Opening | ReplicaValue::Absent(_) => Cell::None,
    });
    let nodes = |absence| {
        let absent = row.replicas.iter().filter(|(_, state)| **state == ReplicaValue::Absent(absence));
        absent.map(|(node, _)| node.to_string()).collect()
    };
    Values {
        kind: "values",
        replicas,
        key: row.subject.label(),
        revisions,
        down: nodes(Absence::Down),
        refused: nodes(Absence::Refused),
    }
}

fn by_node<K, V>(row: &ComparisonRow<K, V>, cell: impl Fn(&ReplicaValue<V>) -> Cell) -> Object<NodeId, Cell> {
    Object(row.replicas.iter().map(|(node, state)| (*node, cell(state))).collect())
}

fn print_table<K: RowLabel, V>(
    replicas: &[(GroupId, NodeId)],
    kind: &str,
    changed: &[ComparisonRow<K, V>],
    cell: impl Fn(&K, &ReplicaValue<V>) -> Cell,
) -> Result<(), Failure> {
    let mut nodes: Vec<NodeId> = replicas.iter().map(|(_, node)| *node).collect();
    nodes.sort_unstable();
    nodes.dedup();
    let names: Vec<String> = nodes.iter().map(ToString::to_string).collect();
    let headers: Vec<&str> = std::iter::once(kind).chain(names.iter().map(String::as_str)).collect();
    let row = |row: &ComparisonRow<K, V>| {
        let state = nodes.iter().map(|node| row.replicas.get(node));
        let cells = state.map(|state| state.map_or(Cell::None, |state| cell(&row.subject, state)));
        std::iter::once(row.subject.label()).chain(cells).collect()
    };
    let rows: Vec<Vec<Cell>> = changed.iter().map(row).collect();
    output::print(Format::Table, &headers, &rows)?;
    Ok(())
}

/// The text in the first column.
trait RowLabel {
    fn label(&self) -> Cell;
}

impl RowLabel for ShownAccount {
    fn label(&self) -> Cell {
        self.cell(Format::Table)
    }
}

impl RowLabel for Key {
    fn label(&self) -> Cell {
        ByteString::key(self).into()
    }
}

#[cfg(test)]
mod tests {
    use drachma_protocol::model::Value;

    use super::*;

    #[test]
    fn an_account_changed_on_one_replica_is_shown_for_all() {
        let ten = Balance { negative: false, magnitude: 10 };
        let changed = side_by_side(&[
            (NodeId(1), Ok(BTreeMap::from([(AccountId(5), ten)]))),
            (NodeId(2), Ok(BTreeMap::new())),
            (NodeId(3), Err(Absence::Down)),
        ]);
        let expected = BTreeMap::from([
            (NodeId(1), ReplicaValue::Current(ten)),
            (NodeId(2), ReplicaValue::Opening),
            (NodeId(3), ReplicaValue::Absent(Absence::Down)),
        ]);
        assert_eq!(changed, [ComparisonRow { subject: AccountId(5), replicas: expected }]);
    }

    #[test]
    fn a_key_is_shown_as_present_absent_or_down_on_each_replica() {
        let key = |name: &'static str| Key::new(name).unwrap();
        let value = |text: &'static str| KeyEntry::from(Value::new(text).unwrap());
        let g1 = vec![
            (NodeId(1), Ok(BTreeMap::from([(key("b"), value("down")), (key("c"), value("1"))]))),
            (NodeId(2), Ok(BTreeMap::from([(key("c"), value("2"))]))),
            (NodeId(3), Err(Absence::Down)),
        ];
        let g2 = vec![(NodeId(4), Ok(BTreeMap::from([(key("a"), value("x"))])))];
        let changed = changed(&BTreeMap::from([(GroupId(1), g1), (GroupId(2), g2)]));
        let lines: Vec<String> = changed.iter().map(|row| output::json(&values(row)).unwrap()).collect();
        assert_eq!(
            lines,
            [
                r#"{"kind":"values","replicas":{"n4":"x"},"key":"a","revisions":{"n4":"1"},"down":[]}"#,
                r#"{"kind":"values","replicas":{"n1":"down"},"key":"b","revisions":{"n1":"1"},"down":["n3"]}"#,
                r#"{"kind":"values","replicas":{"n1":"1","n2":"2"},"key":"c","revisions":{"n1":"1","n2":"1"},"down":["n3"]}"#,
            ]
        );
        let cells: Vec<Cell> = changed[1].replicas.values().map(key_cell).collect();
        assert_eq!(cells, [Cell::text("down"), Cell::Absent, Cell::text("(down)")]);
    }
}

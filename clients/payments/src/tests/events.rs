//! Tests how events are built from hand-made rows of the change stream.

use drachma_protocol::ids::{AccountId, ClusterId, ShardId, TransferId, TxnId};
use drachma_protocol::model::{
    AccountClosure, AccountControls, Change, ChangeContent, ChangeFilter, Freeze, Grant, LedgerSetting, NewAccount,
    OutcomeChange, PendingState, PendingTransfer, Posting, PostingKind, Record, Sides, Transfer, Transition, Update,
    UserRole,
};
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Moment, Timestamp};
use drachma_protocol::wire::codec::to_vec;

use super::{ledgers, made, parse, pay, reverse};
use crate::{AccountRef, Effect, Event, EventBatch, EventContent, EventId, EventLookupResults, EventLookups};

/// A raw transaction: one that has an id but no name, and therefore no record.
const RAW: TxnId = TxnId { id: TransferId(5), first: AccountId(1) };

fn start() -> ChangeCursor {
    ChangeCursor::start(ClusterId(1))
}

fn batch(timestamp: u64, txn: TxnId, rows: Vec<ChangeContent>) -> EventBatch {
    let at = Moment { timestamp: Timestamp(timestamp), date: Date(timestamp) };
    let mut batch = EventBatch::new(Grant::UNRESTRICTED);
    batch.push(start(), &rows.into_iter().map(|what| Change { at, txn, by: None, what }).collect::<Vec<_>>());
    batch
}

fn events(timestamp: u64, txn: TxnId, rows: Vec<ChangeContent>) -> Vec<Event> {
    batch(timestamp, txn, rows)
        .finish(&EventLookupResults { ledgers: ledgers(&["EUR"]), ..EventLookupResults::default() })
}

fn transfer(id: u128, amount: u128) -> Transfer {
    let credit = parse::<AccountRef>("bob").id(978);
    Transfer { id: TransferId(id), debit: AccountId(1), credit, amount, ledger: 978, ..Transfer::default() }
}

fn posted(id: u128, amount: u128) -> ChangeContent {
    ChangeContent::Posted(Posting { transfer: transfer(id, amount), sides: Sides::Both, kind: PostingKind::Within })
}

/// The id of the transaction `order-1`, if its name has its home in this shard.
fn named(shard: u16) -> TxnId {
    TxnId { id: parse::<drachma_protocol::model::TxnName>("order-1").id(), first: AccountId::name_home(ShardId(shard)) }
}

fn hold(id: u128, state: PendingState, posted: u128) -> ChangeContent {
    ChangeContent::Transition(Box::new(Transition::Hold(PendingTransfer {
        transfer: transfer(id, 900),
        sides: Sides::Both,
        made_at: Date(1),
        timeout: None,
        expires_at: None,
        state,
        ended_at: None,
        posted,
        begun_by: named(0),
        ended_by: None,
    })))
}

fn created(account: u128) -> ChangeContent {
    ChangeContent::Transition(Box::new(Transition::Created((NewAccount::new(AccountId(account), 978), None))))
}

/// The row for closing or reopening account 1.
fn switched(is_closed: bool) -> ChangeContent {
    ChangeContent::Transition(Box::new(Transition::Switched(AccountClosure {
        account: AccountId(1),
        ledger: 978,
        is_closed,
    })))
}

fn recorded(id: TxnId) -> ChangeContent {
    outcome(id, &made("order-1", &pay("alice bob 1.00"), None).record)
}

fn outcome(id: TxnId, record: &Record) -> ChangeContent {
    let outcome = record.decision.outcome;
    let record = Some(to_vec(record).into());
    ChangeContent::Outcome(Box::new(OutcomeChange { id, outcome, digest: None, blame: None, record }))
}

#[test]
fn the_id_of_an_event_follows_from_its_content() {
    let ids = |timestamp, txn, rows| events(timestamp, txn, rows).iter().map(|event| event.id).collect::<Vec<_>>();
    let other = TxnId { id: TransferId(6), ..RAW };
    let expiries = || vec![hold(1, PendingState::Expired, 0), hold(2, PendingState::Expired, 0)];
    // Each pair must have the same ids. The second of a pair is, in turn: later, in a cluster with other shards; read
    // by a user who may not see the record; and (twice) caused by another transaction.
    let same = [
        (ids(1, named(0), vec![recorded(named(0))]), ids(2, named(3), vec![recorded(named(3))])),
        (ids(1, named(0), vec![recorded(named(0))]), ids(1, named(0), vec![posted(1, 100)])),
        (ids(1, RAW, expiries()), ids(2, other, expiries())),
        (ids(1, RAW, vec![created(1), created(2)]), ids(2, other, vec![created(1), created(2)])),
    ];
    for (one, other) in &same {
        assert_eq!(one, other);
    }

    // Different events have different ids: one payment, two expiries, two creations, and two events for each of three
    // raw transactions.
    let mut all = [same[0].0.clone(), same[2].0.clone(), same[3].0.clone()].concat();
    for txn in [RAW, other, TxnId { first: AccountId(2), ..RAW }] {
        all.extend(ids(1, txn, vec![switched(true), posted(1, 100)]));
    }
    assert_eq!(all.iter().collect::<std::collections::BTreeSet<_>>().len(), 11, "{all:?}");

    // Receivers store event ids, so the derivation must never change.
    assert_eq!(all[0].to_string(), "evt_3afd21072769bff34b1859474e9d1cf3");
    assert_eq!(all[0].to_string().parse(), Ok(all[0]));
    assert!(["", "evt_1", &all[0].to_string()[4..]].iter().all(|text| text.parse::<EventId>().is_err()));
}

#[test]
fn an_update_is_an_event_of_its_own_but_forcing_only_marks_the_transfer() {
    let updated = |update: Update| {
        ChangeContent::Transition(Box::new(Transition::Updated(update.applied_to(AccountControls::default()))))
    };
    let forced = Update { forced: true, ..Update::of(AccountId(1), 978) };
    let all = events(7, RAW, vec![posted(1, 100), updated(forced)]);
    assert!(matches!(&all[..], [Event { what: EventContent::Raw { transfers, .. }, .. }] if transfers[0].forced));

    let change = Update { frozen: Some(Freeze::All), overdraft_limit: Some(500), ..forced };
    let all = events(7, RAW, vec![switched(true), updated(change)]);
    let [closed, Event { id, what: EventContent::Updated { change, .. }, .. }] = &all[..] else { panic!("{all:?}") };
    assert_ne!(closed.id, *id);
    let found = (change.before.frozen, change.after.frozen, change.after.overdraft_limit.to_string());
    assert_eq!(found, (Freeze::No, Freeze::All, "5.00".to_owned()));
}

#[test]
fn only_the_last_event_of_a_transaction_moves_the_cursor() {
    let all = events(7, RAW, vec![created(1), switched(true), switched(false), posted(1, 100)]);
    let after = ChangeCursor { timestamp: Timestamp(7), txn: Some(RAW), ..start() };
    assert_eq!(
        all.iter().map(|event| (event.kind().name(), event.cursor)).collect::<Vec<_>>(),
        [("account.created", start()), ("account.updated", start()), ("transaction.committed", after)]
    );
    assert!(matches!(all[1].what, EventContent::Switched { is_closed: false, .. }));
    assert!(events(0, RAW, vec![created(1)]).is_empty(), "an opening account");
    assert!(events(7, RAW, vec![created(AccountId::of_ledger(978).0)]).is_empty(), "a definition");
}

#[test]
fn a_raw_capture_counts_once() {
    use PendingState::{Open, Posted, Voided};
    // One of the two postings of 400 belongs to the capture of hold 2.
    let rows = vec![hold(1, Open, 0), hold(2, Posted, 400), hold(3, Voided, 0), posted(4, 400), posted(5, 400)];
    let [Event { what: EventContent::Raw { transfers, .. }, .. }] = &events(7, RAW, rows)[..] else { panic!() };
    assert_eq!(
        transfers.iter().map(|line| (line.effect, line.amount)).collect::<Vec<_>>(),
        [(Effect::Held, "9.00"), (Effect::Captured, "4.00"), (Effect::Released, "9.00"), (Effect::Posted, "4.00")]
            .map(|(effect, amount)| (effect, parse(amount)))
    );
}

#[test]
fn only_rows_without_a_record_need_names() {
    let bare = EventLookups { ledgers: vec![978], ..EventLookups::default() };
    assert_eq!(batch(7, named(0), vec![posted(1, 100), recorded(named(0))]).lookups(), bare);
    let expiries = vec![hold(1, PendingState::Expired, 0), hold(2, PendingState::Expired, 0)];
    let names = vec![transfer(1, 1).credit];
    assert_eq!(batch(7, RAW, expiries).lookups(), EventLookups { names, records: vec![named(0)], ..bare });
}

#[test]
fn a_filter_selects_a_record_by_the_transfers_that_its_event_shows() {
    let count = |filter: &ChangeFilter, grant: &Grant, rows: &[ChangeContent]| {
        let at = Moment { timestamp: Timestamp(7), date: Date(7) };
        let mut batch = EventBatch::new(grant.clone());
        batch.select(filter);
        let rows = rows.iter().map(|what| Change { at, txn: named(0), by: None, what: what.clone() });
        batch.push(start(), &rows.into_iter().collect::<Vec<_>>());
        batch.len()
    };
    let euros = ChangeFilter { ledger: Some(978), ..ChangeFilter::LEDGER };
    let of = |name: &str| ChangeFilter { account: Some(parse::<AccountRef>(name).id(978)), ..euros.clone() };
    let coded = |code| ChangeFilter { code: Some(code), ..of("bob") };
    let stranger = Grant::new(parse("u"), &[UserRole::Reader], Some(vec![392]), None).unwrap();
    let paid = made("paid", &pay("alice bob 1.00"), None);
    let code = paid.note.as_ref().unwrap().steps[0].code;

    // Neither an excessive reversal nor a payment of zero has operations, so only the note names their accounts.
    let doomed = made("order-1", &reverse("paid", "2.00"), Some(&paid)).record;
    let zero = made("order-1", &pay("alice bob 0.00"), None).record;
    for record in [&doomed, &zero] {
        assert!(record.operations.is_empty());
        let rows = [outcome(named(0), record)];
        for filter in [euros.clone(), of("alice"), of("bob"), coded(code)] {
            assert_eq!([&Grant::UNRESTRICTED, &stranger].map(|by| count(&filter, by, &rows)), [1, 0], "{filter:?}");
            assert!(record == &zero || EventBatch::source(&filter).selects(&rows[0]), "nodes send the rejection");
        }
        for filter in [ChangeFilter { ledger: Some(392), ..ChangeFilter::LEDGER }, of("eve"), coded(code + 1)] {
            assert_eq!(count(&filter, &Grant::UNRESTRICTED, &rows), 0, "{filter:?}");
        }
    }

    // A note that was copied to another payment matches nothing.
    let forged = Record { note: zero.note, ..made("order-1", &pay("eve dana 0.01"), None).record };
    assert_eq!(count(&of("bob"), &Grant::UNRESTRICTED, &[outcome(named(0), &forged)]), 0);
    // Nodes send more than the filter selects, so rows without a record must be filtered here too.
    let raw = [created(2), posted(1, 100)];
    assert_eq!(
        [euros.clone(), of("bob"), of("eve")].map(|filter| count(&filter, &Grant::UNRESTRICTED, &raw)),
        [2, 1, 0]
    );
}

#[test]
fn a_closing_has_one_event_whichever_transaction_records_it() {
    let closing = |from, to| {
        let update = Update { closed_before: Some(Date(to)), ..Update::of(AccountId::of_ledger(978), 978) };
        let before = AccountControls { closed_before: Date(from), ..AccountControls::default() };
        vec![ChangeContent::Transition(Box::new(Transition::Updated(update.applied_to(before))))]
    };
    let [first] = &events(70, RAW, closing(0, 50))[..] else { panic!("one event") };
    assert!(matches!(&first.what, EventContent::PeriodClosed { ledger, before: Date(50), .. } if ledger.number == 978));
    assert_eq!(events(90, TxnId { id: TransferId(6), ..RAW }, closing(20, 50))[0].id, first.id);
    assert_ne!(events(70, RAW, closing(0, 51))[0].id, first.id);
    assert_eq!(events(80, RAW, closing(50, 50)), []);
}

#[test]
fn each_setting_has_an_event_except_the_zone_of_a_new_ledger() {
    let definition = AccountId::of_ledger(978);
    let set = |setting| {
        let update = Update { setting: Some(setting), ..Update::of(definition, 978) };
        ChangeContent::Transition(Box::new(Transition::Updated(update.applied_to(AccountControls::default()))))
    };
    for (wanted, with_definition) in [(LedgerSetting::Chart, 1), (LedgerSetting::TimeZone, 0)] {
        let [event] = &events(70, RAW, vec![set(wanted)])[..] else { panic!("one event") };
        assert!(matches!(event.what, EventContent::LedgerUpdated { setting, .. } if setting == wanted));
        assert_ne!(events(70, TxnId { id: TransferId(6), ..RAW }, vec![set(wanted)])[0].id, event.id);
        assert_eq!(events(70, RAW, vec![created(definition.0), set(wanted)]).len(), with_definition);
    }
}

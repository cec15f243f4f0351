//! Tests which replicas a report asks.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::fake::{FakeCluster, Reply, group, refused};
use drachma_client::books::GroupBy;
use drachma_client::{
    DateBasis, Grouping, LineKey, ListCursor, ReportError, ReportFailure, Status, SumsRequest, Timestamp, Turnover,
};
use drachma_protocol::ids::{GroupId, NodeId, ReplicaId, ShardGeneration, ShardId};
use drachma_protocol::message::client::{Call, GroupNodes, RefusalReason, Response};
use drachma_protocol::message::cut::{CutAnswer, GroupPosition};
use drachma_protocol::message::report::{LinesPage, PageLine, ReportAnswer, ReportCall, ReportPass};
use drachma_protocol::placement::map::Ownership;
use drachma_protocol::wire::codec::Nothing;

#[tokio::test(start_paused = true)]
async fn a_report_begins_on_a_read_only_member_and_continues_on_any_replica_with_memory() {
    let asked = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&asked);
    let fake = FakeCluster::start(&[&[1, 2, 3, 4]], &[], move |received| {
        let page = match &received.request.call {
            Call::Report(ReportCall::Page(page)) => page,
            _ if received.node != 1 => return refused(RefusalReason::NotLeader, Some(1)),
            _ => {
                let shard = Ownership {
                    shard: ShardId(0),
                    generation: ShardGeneration(1),
                    owner: GroupId(1),
                    moved_accounts: Default::default(),
                };
                let now =
                    GroupPosition { last: Timestamp(5), shards: vec![shard], bookmark: ListCursor::new(&[0]).unwrap() };
                return Reply::Answer(Response::Cut(CutAnswer::Now(now)));
            }
        };
        log.lock().unwrap().push(received.node);
        // The ledger selects the scenario. Ledger 1 has four pages, only n3 and n4 have memory for it, and n4 hangs up
        // at the third page. No node has memory for ledger 2. Ledger 4 is always moving.
        let answer = match (received.node, page.ledger, &page.pass) {
            (4, 1, _) if page.from == 2 => return Reply::HangUp,
            (3 | 4, 1, ReportPass::Accounts(_)) => {
                let all = Turnover { debits: 1.into(), credits: 1.into() };
                let lines = vec![PageLine { key: LineKey::Code(1), all, during: Turnover::default() }];
                ReportAnswer::Lines(LinesPage { lines, next: (page.from < 3).then_some(page.from + 1), posted: 0 })
            }
            (3 | 4, 1, _) => ReportAnswer::Lines(LinesPage { lines: Vec::new(), next: None, posted: 0 }),
            (_, 4, _) => return refused(RefusalReason::Moved, None),
            _ => ReportAnswer::NoMemory(Nothing {}),
        };
        Reply::Answer(Response::Report(answer))
    })
    .await;
    let client = fake.client().await;
    let members = GroupNodes { read_only: vec![NodeId(4)], version: ReplicaId(9), ..group(1, &[1, 2, 3]) };
    fake.map.lock().unwrap().groups = vec![members];
    client.refresh_map(Duration::from_secs(10)).await;
    let grouping = Grouping { by: GroupBy::Code, pattern: None, chart: Vec::new(), only: None };
    let request = SumsRequest {
        ledger: 1,
        grouping,
        since: None,
        until: None,
        dated: DateBasis::Posted,
        balances: true,
        closing_code: None,
    };
    let summed = client.report(&request, None).await.unwrap();
    assert_eq!((summed.cut, summed.lines[&LineKey::Code(1)].during.debits.low), (Timestamp(6), 4));
    assert_eq!(asked.lock().unwrap()[0], 4);
    let failure = client.report(&SumsRequest { ledger: 2, ..request.clone() }, None).await;
    assert_eq!(failure, Err(ReportFailure::Report(ReportError::NoMemory(GroupId(1)))));
    // Moves that never end restart it until its deadline.
    let failure = client.report(&SumsRequest { ledger: 4, ..request }, Some(Duration::from_millis(200))).await;
    assert!(matches!(failure, Err(ReportFailure::Status(Status::Unknown | Status::Unavailable))), "{failure:?}");
}

//! The steps of one closing: what to ask the groups next, given their last responses.

use std::collections::BTreeMap;

use drachma_protocol::ids::{AccountId, GroupId, TransferId};
use drachma_protocol::message::client::{Call, LOCKING_DEADLINE_LIMIT, MapCall, MapDone, Response};
use drachma_protocol::message::command::{ClientCommand, CommandKind};
use drachma_protocol::message::cut::{CutAnswer, CutCall, CutRequest, cut_after};
use drachma_protocol::message::operator::RunningClosing;
use drachma_protocol::model::{Chart, ClosingRequest, Key, LineKey, LineSums, Outcome, Reason, TransferResult, Value};
use drachma_protocol::planted::planted;
use drachma_protocol::stream::closing::KeptClosing;
use drachma_protocol::stream::report::{ReportError, Reporter, ReporterRequest, ReporterStep, SumsRequest};
use drachma_protocol::time::{Moment, Span, Timestamp};
use drachma_protocol::wire::codec::to_vec;

/// How long a group may keep a call waiting.
const DEADLINE: Span = Span::from_millis(2_000);

#[derive(Clone, Debug, PartialEq)]
pub(super) enum ClosingStep {
    /// Make these calls. [`GroupId::NONE`] stands for the closer's own node.
    Ask(Vec<(GroupId, Call)>),
    /// Resume soon. The text says why.
    Interrupted(String),
    /// Resume much later, because only an operator can remove the cause.
    Failed(String),
    /// The period is closed.
    Recorded,
}

#[derive(Clone, Debug)]
enum Stage {
    /// Sets the fence in all groups.
    Fence,
    /// Waits until every vote below this timestamp is decided, because a transaction that was prepared before the fence
    /// may still post into the period.
    Drain(Timestamp),
    /// Takes the last of the missing sums. That also advances all groups beyond those decisions, so the closing follows
    /// them in the change stream.
    Sum(Box<Reporter>),
    /// Commits the closing with its chart and totals.
    Record,
}

/// A closing in progress. An interruption repeats only its current stage.
#[derive(Clone, Debug)]
pub(super) struct Closing {
    pub(super) request: ClosingRequest,
    /// The id of the transaction that records it.
    id: TransferId,
    stage: Stage,
    kept: KeptClosing,
    /// The closing whose totals it continues. Otherwise each of many old months would read all later history.
    earlier: Option<KeptClosing>,
    missing: Vec<SumsRequest>,
    /// `None` while it is being fetched.
    map: Option<Box<MapDone>>,
}

fn moved() -> ClosingStep {
    ClosingStep::Interrupted("moves of shards or accounts keep interrupting it".to_owned())
}

fn leader_call(question: CutRequest) -> Call {
    Call::Cut(CutCall { question, deadline: DEADLINE })
}

impl Closing {
    /// `id` must be random.
    pub(super) fn new(request: ClosingRequest, earlier: Option<(Key, Value)>, id: TransferId) -> Closing {
        let earlier = earlier.and_then(|(key, value)| KeptClosing::from_entry(&key, &value));
        let kept = KeptClosing::new(request.fence, request.chart.as_ref().and_then(Chart::from_value));
        let stage = planted!(Bug::RecordedUndrained => Stage::Drain(Timestamp(0)), else Stage::Fence);
        Closing { request, id, stage, missing: kept.requests(), kept, earlier, map: None }
    }

    /// How far it is, while it adds up postings.
    pub(super) fn progress(&self) -> Option<RunningClosing> {
        let Stage::Sum(reporter) = &self.stage else { return None };
        let millionths = (reporter.progress()? * 1e6) as u32;
        Some(RunningClosing { ledger: self.request.fence.ledger, millionths, totals_left: self.missing.len() as u32 })
    }

    /// The action that the closer awaits from a silent group.
    pub(super) fn awaited(&self) -> &'static str {
        match self.stage {
            Stage::Fence => "stop late transfers",
            Stage::Drain(_) => "end its transactions in doubt",
            Stage::Sum(_) => "add up the period",
            Stage::Record => "record the closing",
        }
    }

    /// Begins, or continues after a pause, with a new map.
    pub(super) fn resume(&mut self) -> ClosingStep {
        self.map = None;
        let accounts = vec![AccountId::of_ledger(self.request.fence.ledger)];
        ClosingStep::Ask(vec![(GroupId::NONE, Call::Map(MapCall { accounts, ..MapCall::default() }))])
    }

    /// Takes the responses to the last calls, in their order. The only refusal among them is `Moved`.
    pub(super) fn on_responses(&mut self, mut responses: Vec<Response>) -> ClosingStep {
        if responses.iter().any(|response| matches!(response, Response::Refused(_))) {
            return moved();
        }
        if self.map.is_none() {
            let Some(Response::Map(map)) = responses.pop() else { return moved() };
            self.map = Some(map);
            return self.begin_stage();
        }
        match &mut self.stage {
            Stage::Fence | Stage::Drain(_) => self.on_positions(responses),
            Stage::Sum(reporter) => {
                let step = reporter.on_answers(responses.into_iter().map(Some).collect());
                self.on_report(step)
            }
            Stage::Record => self.on_recorded(&responses),
        }
    }

    fn shard_count(&self) -> usize {
        self.map.as_ref().map_or(0, |known| known.map.owners.len())
    }

    fn begin_stage(&mut self) -> ClosingStep {
        let Some(known) = &self.map else { return self.resume() };
        let mut groups = known.map.owners.clone();
        groups.sort_unstable();
        groups.dedup();
        let question = match &mut self.stage {
            Stage::Fence => CutRequest::Fence(self.request.fence),
            Stage::Drain(timestamp) => CutRequest::Reach(Moment { timestamp: *timestamp, ..Moment::default() }),
            Stage::Sum(reporter) => {
                let step = reporter.begin(&groups);
                return self.on_report(Ok(step));
            }
            Stage::Record => return self.record(known),
        };
        ClosingStep::Ask(groups.into_iter().map(|group| (group, leader_call(question.clone()))).collect())
    }

    /// The responses count only if they cover every shard and account once.
    fn on_positions(&mut self, responses: Vec<Response>) -> ClosingStep {
        let mut positions = Vec::new();
        for response in responses {
            let Response::Cut(CutAnswer::Now(position)) = response else {
                return ClosingStep::Failed(ReportError::Protocol.to_string());
            };
            positions.push(position);
        }
        let Some(cut) = cut_after(positions.iter(), self.shard_count()) else { return moved() };
        self.stage = match self.stage {
            Stage::Fence => planted!(Bug::RecordedUndrained => Stage::Record, else Stage::Drain(cut)),
            _ => self.next_sum(),
        };
        self.begin_stage()
    }

    /// The totals that are known for a request, and the request for the rest.
    fn split(&self, request: &SumsRequest) -> (BTreeMap<LineKey, LineSums>, SumsRequest) {
        let split = self.earlier.as_ref().and_then(|earlier| earlier.split(request));
        split.unwrap_or_else(|| (BTreeMap::new(), request.clone()))
    }

    fn next_sum(&self) -> Stage {
        let Some(request) = self.missing.last() else {
            return planted!(Bug::RecordedUndrained => Stage::Fence, else Stage::Record);
        };
        let (_, request) = self.split(request);
        let request = planted!(Bug::TotalsBeyondClosing => SumsRequest { until: None, ..request }, else request);
        Stage::Sum(Box::new(Reporter::sums(self.shard_count(), request, self.request.fence.before)))
    }

    fn on_report(&mut self, step: Result<ReporterStep, ReportError>) -> ClosingStep {
        match step {
            Ok(ReporterStep::Ask(questions)) => {
                let call = |(group, question)| match question {
                    ReporterRequest::Replica(call) => (group, Call::Report(call)),
                    ReporterRequest::Leader(question) => (group, leader_call(question)),
                };
                return ClosingStep::Ask(questions.into_iter().map(call).collect());
            }
            Ok(ReporterStep::Remap | ReporterStep::Sorted(_)) => return moved(),
            Ok(ReporterStep::Summed(sums)) => {
                if let Some(request) = self.missing.pop() {
                    let (mut totals, _) = self.split(&request);
                    for (key, line) in sums.lines {
                        *totals.entry(key).or_default() += line;
                    }
                    self.kept.keep(&request, &totals);
                }
            }
            // Too many codes to keep. Reports by code then read the postings.
            Err(ReportError::TooManyLines) => drop(self.missing.pop()),
            Err(ReportError::NoMemory(group)) => {
                return ClosingStep::Interrupted(format!(
                    "the nodes of {group} lack the memory for the ledger's names"
                ));
            }
            Err(error) => return ClosingStep::Failed(error.to_string()),
        }
        self.stage = self.next_sum();
        self.begin_stage()
    }

    fn record(&self, known: &MapDone) -> ClosingStep {
        let transaction = self.request.record(self.id, self.kept.put());
        let hosts: BTreeMap<_, _> = known.located.iter().map(|location| (location.account, location.shard)).collect();
        let participants = transaction.participants_with(&known.map, &hosts);
        let Some(home) = participants.coordinator() else { return moved() };
        let command = ClientCommand {
            kind: if participants.is_cross_group() { CommandKind::TransactionAcross } else { CommandKind::Transaction },
            // No client retries with more time, and on slow disks the votes take several seconds.
            deadline: LOCKING_DEADLINE_LIMIT,
            epoch: known.map.epoch,
            count: 1,
            body: to_vec(&transaction).into(),
        };
        ClosingStep::Ask(vec![(home, Call::Command(command))])
    }

    fn on_recorded(&mut self, responses: &[Response]) -> ClosingStep {
        let [Response::Transaction(done)] = responses else {
            return ClosingStep::Failed(ReportError::Protocol.to_string());
        };
        match done.result {
            // These two rejections mean that another closer was faster.
            TransferResult::Done(Outcome::Committed | Outcome::Rejected(Reason::Condition | Reason::PeriodClosed)) => {
                ClosingStep::Recorded
            }
            TransferResult::Done(Outcome::Rejected(reason)) => {
                self.id = TransferId(self.id.0.wrapping_add(1));
                ClosingStep::Failed(format!("its record was rejected: {reason:?}"))
            }
            TransferResult::Moved => moved(),
            _ => ClosingStep::Interrupted("a group is too busy to record it, or unavailable".to_owned()),
        }
    }
}

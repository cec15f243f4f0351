//! Maps a transaction's status to its name, its exit status and the cause of its rejection.

use drachma_client::Status;
use drachma_formats::json::{Blame, Verdict};
use drachma_protocol::ids::TxnId;

use super::Context;
use super::exit::Exit;

pub(crate) fn verdict(status: Status) -> Verdict {
    Verdict { outcome: status.name(), code: if let Status::Rejected(reason) = status { Some(reason) } else { None } }
}

pub(crate) fn exit(status: Status) -> Exit {
    match status {
        Status::Committed | Status::Accepted => Exit::Done,
        Status::Rejected(_) | Status::Denied => Exit::Failed,
        Status::IdConflict(_) => Exit::IdConflict,
        Status::Unavailable | Status::Unknown => Exit::Unavailable,
    }
}

/// The cause of a raw transaction's rejection. Its response has only the reason, so this reads its outcome; the cause
/// is left out if that fails.
pub(crate) async fn blame(context: &Context, txn: TxnId, status: Status) -> Blame {
    if !matches!(status, Status::Rejected(_)) {
        return Blame::default();
    }
    let found = context.client.outcomes(&[txn], Some(context.timeout)).await;
    found.ok().and_then(|mut found| found.pop()??.blame).into()
}

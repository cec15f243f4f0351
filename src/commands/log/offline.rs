//! `drachma log --offline`: the entries in a data directory. Nothing is applied, so it also shows an entry that panics.

use std::path::Path;

use drachma_formats::bytes::to_hex;
use drachma_node::storage::LogReader;
use drachma_protocol::ids::{GroupId, Slot};
use drachma_protocol::message::command::{Entry, EntryContent};
use drachma_protocol::wire::codec::from_stored;
use drachma_trace::Description;

use super::LogArgs;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::output::{self, Cell, Format};
use crate::cli::version::supported_format;

const HEADERS: [&str; 7] = ["group", "slot", "chosen", "date", "bytes", "commands", "entry"];

/// Prints the entries of one group, or of all.
///
/// # Errors
/// Exit status 2 if the directory is unusable or lacks the group, 1 if the log has no such entries.
pub(crate) fn log(directory: &Path, args: &LogArgs, format: Format) -> Outcome {
    let mut reader = LogReader::open(directory, supported_format()).map_err(Failure::usage)?;
    let mut groups: Vec<GroupId> = reader.groups().keys().copied().collect();
    if args.target != "all" {
        let place = directory.display();
        let all = output::list(&groups);
        let group = args.target.parse().ok().filter(|group| groups.contains(group));
        groups = vec![group.ok_or_else(|| {
            Failure::usage(format!("{place} has no log of {}", args.target))
                .hint(format!("name `all`, or one of: {all}"))
        })?];
    }
    let mut is_empty = true;
    for group in groups {
        let log = &reader.groups()[&group];
        let start = log.start();
        let chosen = log.recovered().chosen;
        let mut slot = start.max(Slot(args.from));
        let until = log.len().min(Slot(slot.0.saturating_add(args.limit.unwrap_or(u64::MAX))));
        if slot > Slot(args.from) {
            output::remark(format!("The log of {group} begins at slot {start}; older entries are in a snapshot"));
        }
        while slot < until && !output::is_closed() {
            let entries = reader.entries(group, (slot, until)).map_err(Failure::usage)?;
            if entries.is_empty() {
                return Err(Failure::failed(format!("the log of {group} lacks slot {slot}")));
            }
            for entry in entries {
                print(format, group, slot, slot < chosen, &entry)?;
                slot = slot.next();
                is_empty = false;
            }
        }
    }
    if is_empty && args.from > 0 {
        Err(Failure::failed(format!("no log has entries from slot {} on", args.from)))
    } else {
        Ok(Exit::Done)
    }
}

fn print(format: Format, group: GroupId, slot: Slot, is_chosen: bool, bytes: &[u8]) -> Result<(), Failure> {
    let entry = from_stored::<Entry>(bytes);
    let descriptions: Vec<Description> = match &entry {
        Ok(Entry { content: EntryContent::Commands(all), .. }) if !all.is_empty() => {
            all.iter().map(Description::of_command).collect()
        }
        Ok(entry) => vec![Description::of_entry(entry)],
        Err(error) => vec![Description::new(format!("not an entry: {error}"))],
    };
    // A command with several parts, such as a batch, gets a line for each.
    let lines = descriptions
        .into_iter()
        .flat_map(|description| if description.parts.len() < 2 { vec![description.text] } else { description.parts });
    if format == Format::Table {
        let caveat = if is_chosen { "" } else { " (not known to be chosen)" };
        for line in lines {
            output::line(format!("{group} slot {slot}{caveat}: {}", output::printable_bytes(line.as_bytes())))?;
        }
        return Ok(());
    }
    let row = vec![
        Cell::text(group),
        Cell::number(slot),
        Cell::Bool(is_chosen),
        entry.map_or(Cell::None, |entry| Cell::moment(entry.date)),
        Cell::number(bytes.len()),
        Cell::list(lines),
        Cell::Text(to_hex(bytes)),
    ];
    Ok(output::print(format, &HEADERS, &[row])?)
}

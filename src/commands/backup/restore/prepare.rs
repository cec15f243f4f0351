//! `--prepare`: fixes the backup, the cut, the shape and the users of a restore in a configuration.

use std::io::Write;
use std::path::Path;

use drachma_backup::{Backup, KnownUsers, moment};
use drachma_config::{RestoreSource, RestoredKeys, Settings};
use drachma_formats::bytes::to_hex;
use drachma_formats::date;
use drachma_node::storage::private;
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Span, Timestamp};

use super::{RestoreArgs, report};
use crate::cli::data_dir;
use crate::cli::exit::{Exit, Failure, Outcome};
use crate::cli::globals::Globals;
use crate::cli::output::{self, Cell};
use crate::commands::backup::users;
use crate::local::{data, tls};

/// How far a backup may be ahead of this machine's clock before its dates count as wrong.
pub(super) const CLOCK_TOLERANCE: Span = Span::from_millis(60_000);

/// The current date, if the cut is in this machine's future. No change has a date beyond its timestamp.
fn date_if_ahead(cut: Timestamp) -> Option<Date> {
    let now = Date(date::now());
    (cut > Timestamp::from(now + CLOCK_TOLERANCE)).then_some(now)
}

/// Warns as `--prepare` would for this cut.
pub(in crate::commands::backup) fn warn_if_ahead(cut: Timestamp) {
    if let Some(today) = date_if_ahead(cut) {
        report::warn_of_future(cut, today);
    }
}

/// Does what `--prepare` does with the backup's content, for a sample cluster.
///
/// # Errors
/// If no configuration can restore the backup's end, or only with an option that leaves something out.
pub(in crate::commands::backup) fn rehearse(backup: &Backup, saved: &KnownUsers) -> Result<(), Failure> {
    let text = configuration(&Settings::sample(), backup, backup.end(), RestoredKeys::All)?;
    let settings = Settings::parse(&text, "the backup's cluster")
        .map_err(|error| Failure::failed(format!("the backup cannot be restored: {error}")))?;
    users::effective_list(saved, &settings).map_err(|failure| {
        Failure::failed(failure.message).hint("the backup can only be restored with --access FILE")
    })?;
    if !backup.has_keys() {
        return Err(Failure::failed("the backup ends in a gap of the keys").hint(
            "let `drachma backup` finish a run. Until then, its end can only be restored with --without-lost-keys or \
             --without-keys",
        ));
    }
    Ok(())
}

/// The configuration of a cluster with the nodes and groups of `template` that restores this backup. It has no users.
pub(in crate::commands::backup) fn configuration(
    template: &Settings,
    backup: &Backup,
    cut: Timestamp,
    keys: RestoredKeys,
) -> Result<String, Failure> {
    let end = format!("{}-{}", backup.last_object(), to_hex(backup.hash()));
    let source = RestoreSource { cluster: backup.cluster(), cut, backup: end, keys, date: date_if_ahead(cut) };
    Ok(template.for_restore(&source, backup.origin(), crate::id::random()?))
}

/// The number and the hash of a backup's last object, as [`configuration`] writes them.
fn parse_end(text: &str) -> Option<(u64, Vec<u8>)> {
    let (number, digits) = text.split_once('-')?;
    let hash = (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok());
    Some((number.parse().ok()?, hash.collect::<Option<_>>()?))
}

/// The backup without the objects that were added after `--prepare`, so that every machine reads the same.
pub(super) async fn as_prepared(backup: Backup, source: &RestoreSource) -> Result<Backup, Failure> {
    let Some((number, hash)) = parse_end(&source.backup) else {
        return Err(Failure::usage("[restore] names no backup").hint("write the configuration again with --prepare"));
    };
    let latest = backup.end();
    let backup = backup.ending_at(number, &hash).await?;
    if latest > backup.end() {
        output::remark(format!(
            "warning: the backup has continued since --prepare, up to {}, and those changes are left out. Does the old \
             cluster still run?",
            moment(latest)
        ));
    }
    Ok(backup)
}

/// Writes the configuration to `file`, and says how to continue.
pub(super) async fn prepare(
    args: &RestoreArgs,
    backup: &Backup,
    saved: &KnownUsers,
    template: Settings,
    file: &Path,
    globals: &Globals,
) -> Outcome {
    if file.exists() {
        return Err(Failure::usage(format!("{}: the file exists; name another one", file.display())));
    }
    let cut = args.cut.find(backup, &args.url).await?;
    if args.keys() == RestoredKeys::All {
        backup.check_keys_at(cut).await?;
    }
    let old_tls = tls::directory(&template, &data_dir(globals, &template));
    let data = args.into.clone().unwrap_or_else(|| template.data_dir().to_owned());
    let template = template.with_data_dir(data).for_file(file);
    let mut text = configuration(&template, backup, cut, args.keys())?;
    if let Some(today) = Settings::parse(&text, template.origin())?.restore_source().and_then(|source| source.date) {
        report::warn_of_future(cut, today);
    }
    if let Some(users) = users::choose(saved, args.access.as_deref(), &template)? {
        if !users.is_override {
            users::warn_of_later_revocations(&users, &old_tls)?;
        }
        text = users.add_to(&text);
    }
    // It may contain the access list, which only some users may read.
    let created = private::options().write(true).create_new(true).open(file);
    let written = created.and_then(|mut out| {
        // A part of it might be a valid configuration, but without TLS.
        out.write_all(text.as_bytes()).and_then(|()| out.sync_all()).inspect_err(|_| drop(std::fs::remove_file(file)))
    });
    let file = file.display();
    written.map_err(|error| Failure::usage(format!("{file}: {error}")))?;

    let contents = args.cut.contents();
    let url = &args.url;
    let key = args.key.as_ref().map_or(String::new(), |key| format!(" --key {}", key.display()));
    output::remark(format!(
        "Wrote {file}, for {contents}. Make sure that the old cluster has stopped. Then build the new \
         one's data, here or with --node on each machine:\n  drachma --config {file} backup restore {url}{key}"
    ));
    if data::inspect(&template, template.data_dir()).is_ok_and(|found| !found.non_empty.is_empty()) {
        let data = template.data_dir().display();
        output::remark(format!("On this machine `{data}` has a cluster, so first set another data_dir in {file}"));
    }
    output::print(globals.output, &["cut"], &[vec![Cell::text(ChangeCursor::before(backup.cluster(), cut))]])?;
    Ok(Exit::Done)
}

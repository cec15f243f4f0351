//! `[restore]`: a cluster whose founders' directories are built from a backup.

use drachma_formats::date;
use drachma_protocol::ids::ClusterId;
use drachma_protocol::message::changes::StreamOrigin;
use drachma_protocol::placement::map::ShardMap;
use drachma_protocol::stream::ChangeCursor;
use drachma_protocol::time::{Date, Timestamp};
use toml::Spanned;

use super::{ConfigSource, Settings, SettingsError, placement, raw, shape};

/// The prefix of a restore's lines in a *shape*, the text that lists the settings that are fixed at bootstrap.
pub(super) const RESTORED: &str = "restored";

/// Where a cluster's data comes from. Part of the bootstrap record.
#[derive(Clone, Debug, Default, Eq, PartialEq)]
pub(super) struct Restore {
    /// The clusters from which it descends, each with its cut; that of the backup is the last. Empty without
    /// `[restore]`.
    pub(super) ancestors: Vec<(ClusterId, Timestamp)>,
    /// Tells two restores of one cut apart.
    nonce: String,
    /// See [`RestoreSource::backup`].
    backup: String,
    keys: RestoredKeys,
    date: Option<Date>,
}

/// Which keys a restore takes from its backup.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum RestoredKeys {
    /// All of them.
    #[default]
    All,
    /// Those of which the backup has missed no change.
    WithoutLost,
    /// Only the settings of ledgers.
    None,
}

impl RestoredKeys {
    fn name(self) -> &'static str {
        match self {
            RestoredKeys::All => "all",
            RestoredKeys::WithoutLost => "without_lost",
            RestoredKeys::None => "none",
        }
    }
}

/// The backup and the cut from which every machine of a restore must build.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoreSource {
    /// The cluster of the backup.
    pub cluster: ClusterId,
    /// The changes below this timestamp are restored.
    pub cut: Timestamp,
    /// Identifies the backup, in up to 128 letters, digits and hyphens.
    pub backup: String,
    pub keys: RestoredKeys,
    /// The date from which the cluster continues, if the backup reaches into the future.
    pub date: Option<Date>,
}

/// The first users of a restored cluster. They are not part of its bootstrap record, and nodes do not pass them on.
#[derive(Clone, Debug, Eq, PartialEq)]
pub struct RestoredUsers {
    /// The text of its first access list.
    pub text: String,
    /// Whether they come from `--access`, and not from the backup.
    pub is_override: bool,
}

impl RestoredUsers {
    /// Adds them to the `[restore]` table of a configuration that [`Settings`] has written.
    pub fn add_to(&self, configuration: &str) -> String {
        let flag = if self.is_override { "users_overridden = true\n" } else { "" };
        let table = format!("\n[restore]\n{flag}users = {}\n", toml::Value::from(self.text.as_str()));
        configuration.replacen("\n[restore]\n", &table, 1)
    }
}

pub(super) fn users(raw: &raw::Raw) -> Option<RestoredUsers> {
    let table = raw.restore.as_ref()?;
    Some(RestoredUsers { text: table.users.clone()?, is_override: table.users_overridden })
}

pub(super) fn check(source: &ConfigSource<'_>, raw: &raw::Raw) -> Result<Restore, SettingsError> {
    let Some(raw::Restore { cut, ancestors, nonce, backup, keys, date, .. }) = &raw.restore else {
        return Ok(Restore::default());
    };
    let read = |text: &Spanned<String>| match text.get_ref().parse() {
        Ok(ChangeCursor { cluster, timestamp, txn: None, anchor: None }) if timestamp.0 > 0 => Ok((cluster, timestamp)),
        _ => Err(source
            .error(text.span(), "this is not a cut; `drachma backup restore URL --prepare FILE` writes [restore]")),
    };
    let ancestors = ancestors.iter().chain([cut]).map(read).collect::<Result<Vec<_>, _>>()?;
    if let Some(id) = &raw.cluster.id {
        let own: ClusterId = source.id(id)?;
        if ancestors.iter().any(|(ancestor, _)| *ancestor == own) {
            return Err(source.error(id.span(), "a restored cluster needs a new id; leave `id` out"));
        }
    }
    let text = nonce.get_ref();
    if !(1..=64).contains(&text.len()) || !text.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Err(source.error(nonce.span(), "nonce must have 1 to 64 letters and digits"));
    }
    let mut restore = Restore { ancestors, nonce: text.clone(), ..Restore::default() };
    if let Some(backup) = backup {
        restore.backup.clone_from(backup.get_ref());
        if restore.backup.len() > 128 || !restore.backup.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') {
            return Err(source.error(backup.span(), "backup must have at most 128 letters, digits and hyphens"));
        }
    }
    if let Some(keys) = keys {
        let choices = [RestoredKeys::All, RestoredKeys::WithoutLost, RestoredKeys::None];
        let chosen = choices.into_iter().find(|choice| choice.name() == keys.get_ref());
        restore.keys = chosen.ok_or_else(|| source.error(keys.span(), "keys must be all, without_lost or none"))?;
    }
    if let Some(text) = date {
        // An age or a word such as `today` would differ between the machines of a restore.
        let parsed = date::parse(text.get_ref()).ok().filter(|micros| date::show(*micros) == *text.get_ref());
        let error =
            || source.error(text.span(), "date must be as `--prepare` wrote it, like 2026-11-01T10:00:00.000000Z");
        restore.date = Some(Date(parsed.ok_or_else(error)?));
    }
    Ok(restore)
}

impl Restore {
    fn cuts(&self) -> impl Iterator<Item = ChangeCursor> {
        self.ancestors.iter().map(|(cluster, cut)| ChangeCursor::before(*cluster, *cut))
    }

    /// Its lines in a shape.
    pub(super) fn lines(&self) -> Vec<String> {
        let mut lines: Vec<_> = self.cuts().map(|cut| format!("{RESTORED} up to {cut}")).collect();
        if !lines.is_empty() {
            lines.push(format!("{RESTORED} from backup {}", self.backup));
            lines.push(format!("{RESTORED} keys: {}", self.keys.name()));
            lines.extend(self.date.map(|date| format!("{RESTORED} with date {}", date::show(date.0))));
            lines.push(format!("{RESTORED} with nonce {}", self.nonce));
        }
        lines
    }

    /// Its table in `cluster.toml`, if it has one.
    pub(super) fn table(&self) -> String {
        let mut cuts: Vec<_> = self.cuts().map(|cut| format!("\"{cut}\"")).collect();
        let Some(cut) = cuts.pop() else { return String::new() };
        let date = self.date.map(|date| format!("date = \"{}\"\n", date::show(date.0))).unwrap_or_default();
        format!(
            "\n[restore]\ncut = {cut}\nancestors = [{}]\nbackup = \"{}\"\nkeys = \"{}\"\n{date}nonce = \"{}\"\n",
            cuts.join(", "),
            self.backup,
            self.keys.name(),
            self.nonce
        )
    }
}

impl Settings {
    /// The users with which a restored cluster is created.
    pub fn restored_users(&self) -> Option<&RestoredUsers> {
        self.restored_users.as_ref()
    }

    /// Whether the cluster gets its data from a backup.
    pub fn is_restored(&self) -> bool {
        !self.restore.ancestors.is_empty()
    }

    /// The source of the cluster's restore, if it has one.
    pub fn restore_source(&self) -> Option<RestoreSource> {
        let &(cluster, cut) = self.restore.ancestors.last()?;
        let Restore { keys, date, .. } = self.restore;
        Some(RestoreSource { cluster, cut, backup: self.restore.backup.clone(), keys, date })
    }

    /// The `cluster.toml` of a new cluster with these nodes and groups, which is restored from `source`. It has
    /// the backup's layout, with the shards spread evenly. `nonce` should be random.
    ///
    /// # Panics
    /// If the layout is invalid.
    pub fn for_restore(&self, source: &RestoreSource, origin: &StreamOrigin, nonce: u128) -> String {
        let RestoreSource { cluster, cut, backup, keys, date } = source.clone();
        let earlier = origin.ancestors.iter().map(|(ancestor, own)| (*ancestor, cut.min(*own)));
        let settings = Settings {
            id: None,
            map: ShardMap::new(origin.layout.clone(), placement::spread(origin.layout.shards(), &self.groups)),
            accounts: origin.accounts,
            initial_balance: origin.initial_balance,
            restore: Restore {
                ancestors: earlier.chain([(cluster, cut)]).collect(),
                nonce: format!("{nonce:032x}"),
                backup,
                keys,
                date,
            },
            ..self.clone()
        };
        shape::to_toml(&settings, &self.read_only)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_backup_the_cut_and_the_keys_are_part_of_the_shape() {
        let sample = Settings::sample();
        let layout = sample.map.layout.clone();
        let origin = StreamOrigin { layout, accounts: 0, initial_balance: 0, ancestors: Vec::new() };
        let shape_of = |source: &RestoreSource| {
            let settings = Settings::parse(&sample.for_restore(source, &origin, 1), "new.toml").unwrap();
            assert_eq!(settings.restore_source().as_ref(), Some(source));
            settings.shape()
        };
        let backup = "3-af".to_owned();
        let source =
            RestoreSource { cluster: ClusterId(7), cut: Timestamp(9), backup, keys: RestoredKeys::All, date: None };
        for other in [
            RestoreSource { cut: Timestamp(10), ..source.clone() },
            RestoreSource { backup: "3-b0".to_owned(), ..source.clone() },
            RestoreSource { keys: RestoredKeys::WithoutLost, ..source.clone() },
            RestoreSource { date: Some(Date(1_800_000_000_000_001)), ..source.clone() },
            RestoreSource { date: Some(Date(1_800_000_000_000_000)), ..source.clone() },
        ] {
            assert_ne!(shape_of(&other), shape_of(&source));
        }
    }
}

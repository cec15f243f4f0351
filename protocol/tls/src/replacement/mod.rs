//! Replaces a cluster's CA in steps, so that both ends of every connection trust each other throughout.
//!
//! Each step is only safe once the files of the previous one are in use, which the nodes can tell. Users get their
//! certificates before the nodes do, because that is the only proof that a client trusts the new CA.
//!
//! The file `ca.replacement` has the last step, both CAs, and the new key until that becomes `ca.key`. A step derives
//! its changes from what the files contain, so repeating it finishes an interrupted run.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use drachma_protocol::ids::NodeId;
use drachma_protocol::message::access::{CertificateReport, CertificateUse};

use crate::authority::Authority;
use crate::certificate::{Certificate, now};
use crate::directory::Directory;
use crate::error::FileError;
use crate::files::{self, Protection};

const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
const END: &str = "-----END CERTIFICATE-----";

/// The steps of a replacement, in order.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub enum Step {
    /// Creates the new CA, and makes the nodes trust both.
    Trust,
    /// Reissues the users' certificates.
    Users,
    /// Reissues the certificates of the nodes and for HTTPS.
    Nodes,
    /// Removes the old CA from all files.
    Retire,
    /// Changes nothing, and requires that no node trusts the old CA.
    Verify,
}

impl Step {
    const ALL: [Step; 5] = [Step::Trust, Step::Users, Step::Nodes, Step::Retire, Step::Verify];

    pub fn previous(self) -> Option<Step> {
        Step::ALL.into_iter().rfind(|step| *step < self)
    }

    pub fn next(self) -> Option<Step> {
        Step::ALL.into_iter().find(|step| *step > self)
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Step::Trust => "trust",
            Step::Users => "users",
            Step::Nodes => "nodes",
            Step::Retire => "retire",
            Step::Verify => "verify",
        })
    }
}

impl FromStr for Step {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Step, &'static str> {
        let step = Step::ALL.into_iter().find(|step| step.to_string() == text);
        step.ok_or("the steps are trust, users, nodes, retire and verify")
    }
}

/// The report of each node of the cluster; `None` if it has sent none.
pub type NodeReports = BTreeMap<NodeId, Option<CertificateReport>>;

/// A replacement that is under way, or the last one that has ended.
pub struct Replacement {
    /// The last step that was taken.
    pub step: Step,
    pub old: Certificate,
    pub new: Certificate,
    // The text of `ca.replacement` after its first line.
    blocks: String,
}

/// What a step has done to the directory.
#[derive(Debug, Default)]
pub struct StepOutcome {
    pub changed: Vec<PathBuf>,
    /// The files whose certificates are revoked or have expired. A new one would let their holders back in.
    pub skipped: Vec<PathBuf>,
}

#[derive(Clone, Copy, PartialEq)]
enum Holder {
    Node,
    User,
    Https,
}

/// A file of the directory with a key and its certificate.
struct KeyFile {
    path: PathBuf,
    text: String,
    own: Certificate,
    holder: Holder,
}

impl Replacement {
    /// The directory's replacement; `None` if its CA has never been replaced.
    ///
    /// # Errors
    /// If `ca.replacement` is unprotected or damaged.
    pub fn load(directory: &Directory) -> Result<Option<Replacement>, FileError> {
        let path = directory.replacement();
        if !path.exists() {
            return Ok(None);
        }
        let text = files::read(&path, Protection::Secret)?;
        let parsed = text.strip_prefix("Step: ").and_then(|rest| {
            let (step, blocks) = rest.split_once('\n')?;
            Replacement::parse(step.parse().ok()?, blocks.to_owned())
        });
        parsed.map(Some).ok_or_else(|| FileError::new(&path, "it is damaged: restore it from your copy"))
    }

    fn parse(step: Step, blocks: String) -> Option<Replacement> {
        let [old, new]: [Certificate; 2] = Certificate::all_in(&blocks).ok()?.try_into().ok()?;
        Some(Replacement { step, old, new, blocks })
    }

    /// Creates a new CA, unless a replacement is under way.
    ///
    /// # Errors
    /// If the CA's key is elsewhere, the CA is not a root, or a file operation fails.
    pub fn begin(directory: &Directory) -> Result<Replacement, FileError> {
        let _lock = directory.lock()?;
        require_own_files(directory)?;
        if let Some(running) = Replacement::load(directory)?.filter(|known| known.step < Step::Retire) {
            return Ok(running);
        }
        let path = directory.replacement();
        let old = directory.authority(&path)?;
        let roots = || blocks(old.certificates()).filter(|block| parse(block).is_some_and(|found| found.is_root()));
        let Some(old_block) = roots().find(|block| parse(block).is_some_and(|found| old.has_key_of(&found))) else {
            let advice = "it is the key of an intermediate CA: get a new one from the CA that has issued it";
            return Err(FileError::new(&directory.authority_key(), advice));
        };
        let new = Authority::generate().map_err(|error| FileError::new(&path, error))?;
        let blocks = format!("{}{old_block}\n{}", new.key(), new.certificates());
        let replacement = Replacement::parse(Step::Trust, blocks).expect("both certificates are valid");
        replacement.save(directory)?;
        Ok(replacement)
    }

    fn save(&self, directory: &Directory) -> Result<(), FileError> {
        files::write(&directory.replacement(), &format!("Step: {}\n{}", self.step, self.blocks))
    }

    /// The new CA, whose identity files get all CAs of `ca.pem`.
    pub(crate) fn authority(&self, directory: &Directory) -> Result<Authority, FileError> {
        if self.step >= Step::Nodes {
            return directory.authority(&directory.replacement());
        }
        let certificates = directory.identity("ca");
        Authority::parse(&self.blocks, files::read(&certificates, Protection::Trusted)?)
            .map_err(|message| FileError::new(&certificates, message))
    }

    /// Whether a step would reissue a certificate, unless that is revoked.
    ///
    /// # Errors
    /// If a file is unusable.
    pub fn reissues(&self, directory: &Directory, step: Step) -> Result<bool, FileError> {
        Ok(key_files(directory)?.iter().any(|file| self.is_due(file, step) && file.own.expires >= now()))
    }

    fn is_due(&self, file: &KeyFile, step: Step) -> bool {
        let first = if file.holder == Holder::User { Step::Users } else { Step::Nodes };
        self.step < Step::Retire && step.max(self.step) >= first && file.own.issuer == self.old.subject
    }

    /// Changes the directory's files as `step` and those before it require. `revoked` has serial numbers.
    ///
    /// # Errors
    /// If a file is unusable, or another command has taken a step meanwhile. Repeating the step then finishes it.
    pub fn take(self, directory: &Directory, step: Step, revoked: &BTreeSet<String>) -> Result<StepOutcome, FileError> {
        let _lock = directory.lock()?;
        require_own_files(directory)?;
        if Replacement::load(directory)?.is_none_or(|now| now.step != self.step || now.blocks != self.blocks) {
            return Err(FileError::new(&directory.replacement(), "another command has changed it: repeat this one"));
        }
        let step = step.max(self.step);
        let mut outcome = StepOutcome::default();
        let key_files = key_files(directory)?;

        let trusted = directory.identity("ca");
        let before = files::read(&trusted, Protection::Trusted)?;
        outcome.write(trusted, &before, &self.with_trust(&before, step))?;
        let authority = self.authority(directory)?;
        if step >= Step::Nodes && self.step < Step::Nodes {
            files::write(&directory.authority_key(), &authority.key())?;
        }

        for file in key_files {
            let is_due = self.is_due(&file, step);
            if is_due && (revoked.contains(&file.own.serial) || file.own.expires < now()) {
                outcome.skipped.push(file.path);
                continue;
            }
            let mut text = if is_due { file.reissued(&authority)? } else { file.text.clone() };
            let is_obsolete = step >= Step::Retire && !is_due && file.own.issuer == self.old.subject;
            let has_turn = file.holder == Holder::Node || file.holder == Holder::User && step >= Step::Users;
            // A file that trusts neither CA belongs to another cluster.
            if has_turn && !is_obsolete && block_of(&text, &self.old).is_some() {
                text = self.with_trust(&text, step);
            }
            outcome.write(file.path, &file.text, &text)?;
        }

        // The step counts as taken only now, so that the next one cannot follow an interrupted one.
        let start = if step >= Step::Nodes { self.blocks.find(BEGIN).unwrap_or(0) } else { 0 };
        let blocks = self.blocks[start..].to_owned();
        Replacement { step, blocks, ..self }.save(directory)?;
        Ok(outcome)
    }

    /// The text of a file with the new CA, and from the step `retire` on without the old one.
    fn with_trust(&self, text: &str, step: Step) -> String {
        let mut changed = text.to_owned();
        if let (None, Some(new)) = (block_of(text, &self.new), block_of(&self.blocks, &self.new)) {
            changed = format!("{}\n{new}\n", text.trim_end());
        }
        while let Some(old) = block_of(&changed, &self.old).filter(|_| step >= Step::Retire) {
            changed = changed.replace(&format!("{old}\n"), "").replace(old, "");
        }
        changed
    }

    /// Everything known that `step` would cut off, each with its remedy.
    pub fn obstacles(&self, step: Step, reports: &NodeReports) -> Vec<String> {
        let mut found = Vec::new();
        for (node, report) in reports.iter().filter(|_| step > Step::Trust) {
            let Some(report) = report else {
                found.push(format!(
                    "{node} does not respond, or a certificate is refused: see `drachma cluster health`"
                ));
                continue;
            };
            let advice =
                format!("install {node}.pem, which `drachma access cert renew {node}` creates if it is missing");
            if !report.trusted.contains(&self.new.title) {
                found.push(format!("{node} does not trust the new CA: {advice}"));
            } else if step >= Step::Retire && report.issuer == self.old.title {
                found.push(format!("{node} still has a certificate from the old CA: {advice}"));
            } else if step >= Step::Verify && report.trusted.contains(&self.old.title) {
                found.push(format!("{node} still trusts the old CA: {advice}"));
            }
            if step >= Step::Retire && report.https_issuer == self.old.title {
                found.push(format!(
                    "{node} still has an HTTPS certificate from the old CA: install the new one. The step `nodes` \
                     reissues a file NAME.pem that you copy to the TLS directory"
                ));
            }
        }
        if [Step::Nodes, Step::Retire].contains(&step) {
            found.extend(self.users_of_old(reports));
        }
        found
    }

    /// A client does not connect to every node, so a later connection to any of them shows that it has changed over.
    fn users_of_old(&self, reports: &NodeReports) -> BTreeSet<String> {
        let is_old = |used: &CertificateUse| used.issuer == self.old.title;
        let mut renewed: BTreeMap<&str, u64> = BTreeMap::new();
        for used in uses(reports).filter(|used| !is_old(used)) {
            let latest = renewed.entry(&used.user).or_default();
            *latest = used.connected.max(*latest);
        }
        let is_replaced = |used: &CertificateUse| renewed.get(&*used.user).is_some_and(|at| *at > used.connected);
        let describe = |CertificateUse { user, serial, .. }: &CertificateUse| {
            format!(
                "{user} still uses a certificate from the old CA: connect with the new {user}.pem, which \
                 `drachma access cert renew {user}` creates if it is missing; or run \
                 `drachma access cert revoke {user} --serial {serial}`"
            )
        };
        uses(reports).filter(|used| is_old(used) && (used.is_open || !is_replaced(used))).map(describe).collect()
    }

    /// What `step` may cut off, although no node can tell.
    ///
    /// # Errors
    /// If a file is unusable.
    pub fn doubts(&self, directory: &Directory, step: Step, reports: &NodeReports) -> Result<Vec<String>, FileError> {
        let mut found = Vec::new();
        if step == Step::Nodes && reports.values().flatten().any(|report| report.https_issuer == self.old.title) {
            found.push("HTTPS changes to the new CA, which locks out applications that lack the new ca.pem".to_owned());
        }
        if [Step::Nodes, Step::Retire].contains(&step) {
            let seen: BTreeSet<&str> = uses(reports).map(|used| &*used.serial).collect();
            let mut unused = key_files(directory)?;
            unused.retain(|file| file.holder == Holder::User && file.own.issuer == self.new.subject);
            unused.retain(|file| !seen.contains(&*file.own.serial));
            let names: Vec<_> = unused.iter().filter_map(|file| file.path.file_name()?.to_str()).collect();
            if !names.is_empty() {
                let names = names.join(", ");
                found.push(format!(
                    "no node has seen the new {names}, and a client with an old copy would be locked out"
                ));
            }
        }
        Ok(found)
    }
}

fn uses(reports: &NodeReports) -> impl Iterator<Item = &CertificateUse> {
    reports.values().flatten().flat_map(|report| &report.users)
}

impl StepOutcome {
    fn write(&mut self, path: PathBuf, before: &str, after: &str) -> Result<(), FileError> {
        if before != after {
            files::write(&path, after)?;
            self.changed.push(path);
        }
        Ok(())
    }
}

impl KeyFile {
    /// The file's text with a new key and certificate. It keeps its first lines, such as a node's seeds.
    fn reissued(&self, authority: &Authority) -> Result<String, FileError> {
        let issued = authority.reissue(&self.own).map_err(|error| FileError::new(&self.path, error))?;
        let header = self.text.split("-----BEGIN").next().unwrap_or_default();
        let trusted = blocks(&self.text).skip(1).filter(|_| self.holder != Holder::Https);
        Ok([header, &issued].into_iter().chain(trusted.flat_map(|block| [block, "\n"])).collect())
    }
}

/// Writing would replace the links by files that nothing else reads, and that end with the pod.
fn require_own_files(directory: &Directory) -> Result<(), FileError> {
    let trusted = directory.identity("ca");
    if trusted.is_symlink() {
        let advice = "it is a link: take the step where the files are kept, or with the chart's value tls.replaceCa";
        return Err(FileError::new(&trusted, advice));
    }
    Ok(())
}

fn key_files(directory: &Directory) -> Result<Vec<KeyFile>, FileError> {
    let mut found = Vec::new();
    for path in directory.pem_files()? {
        if files::read(&path, Protection::None)?.contains("PRIVATE KEY") {
            found.extend(key_file(directory, &path)?);
        }
    }
    Ok(found)
}

/// `None` for a key without a certificate.
fn key_file(directory: &Directory, path: &Path) -> Result<Option<KeyFile>, FileError> {
    let text = files::read(path, Protection::Secret)?;
    if !text.contains(BEGIN) {
        return Ok(None);
    }
    let own = Certificate::all_in(&text).map_err(|message| FileError::new(path, message))?.swap_remove(0);
    let user_suffix = format!(".user.{}", directory.domain());
    let holder = if own.names.iter().any(|name| directory.domain().node_of(name).is_some()) {
        Holder::Node
    } else if !own.is_for_servers || own.names.iter().any(|name| name.ends_with(&user_suffix)) {
        Holder::User
    } else {
        Holder::Https
    };
    Ok((!own.is_authority).then(|| KeyFile { path: path.to_owned(), text, own, holder }))
}

/// The PEM blocks of the certificates in a text.
fn blocks(text: &str) -> impl Iterator<Item = &str> {
    text.match_indices(BEGIN).filter_map(|(start, _)| Some(&text[start..start + text[start..].find(END)? + END.len()]))
}

fn parse(block: &str) -> Option<Certificate> {
    Certificate::all_in(block).ok()?.pop()
}

fn block_of<'a>(text: &'a str, authority: &Certificate) -> Option<&'a str> {
    blocks(text).find(|block| parse(block).is_some_and(|found| found.public_key == authority.public_key))
}

#[cfg(test)]
mod tests;

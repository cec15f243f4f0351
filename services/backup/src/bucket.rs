//! Connects to an S3 bucket, with the variables and profiles of the AWS command line.
//!
//! `object_store` reads no profiles, and the AWS SDK would add dozens of crates for that.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use drachma_formats::{date, text_file};
use futures_util::future::BoxFuture;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Key, AwsCredential, Checksum};
use object_store::{Certificate, ClientOptions, CredentialProvider, RetryConfig};
use tokio::sync::Mutex;

/// How long credentials without an expiry are used before they are read again, in microseconds.
const REFRESH_MICROS: u64 = 60_000_000;
/// How long a `credential_process` may take.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);

/// Environment variables, or the settings of a profile.
type Settings = BTreeMap<String, String>;

/// Connects with the settings of this process.
pub(crate) fn open(bucket: &str) -> Result<AmazonS3, String> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    let builder = configure(variables.filter(|(_, value)| !value.is_empty()).collect())?;
    let retry = RetryConfig { max_retries: 3, ..RetryConfig::default() };
    builder.with_bucket_name(bucket).with_retry(retry).build().map_err(|error| error.to_string())
}

/// Variables take precedence over the profile.
fn configure(variables: Settings) -> Result<AmazonS3Builder, String> {
    let profile = profile(&variables)?;
    let setting = |name: &str| variables.get(&format!("AWS_{}", name.to_uppercase())).or(profile.get(name));
    let mut builder = AmazonS3Builder::new();
    if let Some(file) = setting("ca_bundle") {
        builder = builder.with_client_options(options_with_ca_bundle(file)?);
    }
    // A bucket with Object Lock refuses objects without a checksum. Some other stores refuse the header.
    if !setting("request_checksum_calculation").is_some_and(|mode| mode.eq_ignore_ascii_case("when_required")) {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    let region = variables.get("AWS_DEFAULT_REGION").or(profile.get("region"));
    let endpoint = profile.get("s3.endpoint_url").or(profile.get("endpoint_url"));
    for (key, value) in [(Key::Region, region), (Key::Endpoint, endpoint)] {
        if let Some(value) = value {
            builder = builder.with_config(key, value);
        }
    }
    for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            builder = builder.with_config(key, value);
        }
    }
    let has_credentials =
        [Key::AccessKeyId, Key::WebIdentityTokenFile].iter().any(|key| builder.get_config_value(key).is_some());
    if !has_credentials && Source::from_profile(&profile)?.is_some() {
        builder = builder.with_credentials(Arc::new(ProfileCredentials { variables, cached: Mutex::default() }));
    }
    Ok(builder)
}

/// Trusts only the certificates in a PEM file.
fn options_with_ca_bundle(file: &str) -> Result<ClientOptions, String> {
    let text = text_file::read(Path::new(file)).map_err(|error| format!("cannot read the CA bundle {error}"))?;
    let found = Certificate::from_pem_bundle(text.as_bytes()).ok().filter(|found| !found.is_empty());
    let found = found.ok_or_else(|| format!("the CA bundle {file} must contain certificates in PEM format"))?;
    Ok(found
        .into_iter()
        .fold(ClientOptions::new().with_no_system_certificates(true), ClientOptions::with_root_certificate))
}

/// The settings of the chosen profile, from both files.
fn profile(variables: &Settings) -> Result<Settings, String> {
    let chosen = variables.get("AWS_PROFILE").or(variables.get("AWS_DEFAULT_PROFILE"));
    let name = chosen.map_or("default", String::as_str);
    let read = |variable: &str, usual: &str| {
        let usual = variables.get("HOME").map(|home| Path::new(home).join(".aws").join(usual));
        let file = variables.get(variable).map(PathBuf::from).or(usual).filter(|file| file.exists());
        file.map_or(Ok(String::new()), |file| text_file::read(&file).map_err(|error| error.to_string()))
    };
    let config = read("AWS_CONFIG_FILE", "config")?;
    let credentials = read("AWS_SHARED_CREDENTIALS_FILE", "credentials")?;
    let plain = if name == "default" { section(&config, &[name]) } else { None };
    let found = [plain, section(&config, &["profile", name]), section(&credentials, &[name])];
    if chosen.is_some() && found.iter().all(Option::is_none) {
        return Err(format!(
            "there is no AWS profile `{name}`; check AWS_PROFILE, ~/.aws/config and ~/.aws/credentials"
        ));
    }
    let mut profile: Settings = found.into_iter().flatten().flatten().collect();
    let services = profile.get("services").and_then(|name| section(&config, &["services", name]));
    profile.extend(services.into_iter().flatten());
    Ok(profile)
}

/// The settings under a heading of an AWS file. A nested one is named like `s3.endpoint_url`.
fn section(text: &str, heading: &[&str]) -> Option<Settings> {
    let mut found = None::<Settings>;
    let mut is_inside = false;
    let mut parent = None;
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        let indent = line.len() - line.trim_start().len();
        if let Some((title, _)) = line.trim_start().strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            let words = title.split_whitespace().map(|word| word.trim_matches('"'));
            is_inside = words.eq(heading.iter().flat_map(|part| part.split_whitespace()));
            parent = None;
            found = found.or(is_inside.then(Settings::new));
        } else if let (true, Some(found), Some((name, value))) = (is_inside, &mut found, line.split_once('=')) {
            let name = name.trim().to_ascii_lowercase();
            let value = value.trim().to_owned();
            parent = parent.filter(|(_, outer)| indent > *outer);
            if let Some((parent, _)) = &parent {
                found.insert(format!("{parent}.{name}"), value);
            } else if value.is_empty() {
                parent = Some((name, indent));
            } else {
                found.insert(name, value);
            }
        }
    }
    found
}

/// Where a profile's credentials come from.
enum Source<'a> {
    Keys(AwsCredential),
    Process(&'a str),
}

impl Source<'_> {
    /// Returns `None` if the profile has no credentials, so that the machine's role is used. An unsupported kind of
    /// identity is an error, because it must not silently fall back to that role.
    fn from_profile(profile: &Settings) -> Result<Option<Source<'_>>, String> {
        let get = |name: &str| profile.get(name).cloned();
        let unsupported = ["role_arn", "sso_session", "sso_start_url", "login_session"];
        if let Some(name) = unsupported.into_iter().find(|name| profile.contains_key(*name)) {
            return Err(format!(
                "the AWS profile uses `{name}`, which is not supported; use a second profile with `credential_process = aws \
                 configure export-credentials --profile NAME`"
            ));
        }
        match (get("aws_access_key_id"), get("aws_secret_access_key")) {
            (Some(key_id), Some(secret_key)) => {
                Ok(Some(Source::Keys(AwsCredential { key_id, secret_key, token: get("aws_session_token") })))
            }
            (None, None) => Ok(profile.get("credential_process").map(|line| Source::Process(line))),
            _ => Err("the AWS profile needs both aws_access_key_id and aws_secret_access_key".to_owned()),
        }
    }
}

/// Runs a `credential_process`. Returns the credentials, and their expiry in microseconds since 1970.
async fn run_credential_process(line: &str) -> Result<(AwsCredential, Option<u64>), String> {
    let failed = |why: &dyn std::fmt::Display| format!("the credential_process of the AWS profile failed: {why}");
    let mut command = tokio::process::Command::new("/bin/sh");
    command.args(["-c", line]).stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(PROCESS_TIMEOUT, command.output()).await;
    let output = output.map_err(|_| failed(&"it timed out"))?.map_err(|error| failed(&error))?;
    if !output.status.success() {
        return Err(failed(&format!("{}: {}", output.status, String::from_utf8_lossy(&output.stderr).trim())));
    }
    let answer: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let get = |name: &str| answer[name].as_str().map(str::to_owned);
    let keys = get("AccessKeyId").zip(get("SecretAccessKey"));
    let (key_id, secret_key) =
        keys.ok_or_else(|| failed(&"it must print JSON with AccessKeyId and SecretAccessKey"))?;
    let expiry = get("Expiration").and_then(|text| date::parse(&text).ok());
    Ok((AwsCredential { key_id, secret_key, token: get("SessionToken") }, expiry))
}

/// The credentials of a profile. They are read again, because a continuous backup outlives them.
#[derive(Debug)]
struct ProfileCredentials {
    variables: Settings,
    cached: Mutex<Option<CachedCredential>>,
}

#[derive(Debug)]
struct CachedCredential {
    credential: Arc<AwsCredential>,
    /// In microseconds since 1970.
    refresh_at: u64,
}

impl ProfileCredentials {
    async fn valid_at(&self, now: u64) -> Result<Arc<AwsCredential>, String> {
        let mut cached = self.cached.lock().await;
        if let Some(cached) = cached.as_ref().filter(|cached| now < cached.refresh_at) {
            return Ok(cached.credential.clone());
        }
        let (credential, expiry) = match Source::from_profile(&profile(&self.variables)?)? {
            Some(Source::Keys(credential)) => (credential, None),
            Some(Source::Process(line)) => run_credential_process(line).await?,
            None => return Err("the AWS profile no longer has credentials".to_owned()),
        };
        let refresh_at = expiry.map_or(now + REFRESH_MICROS, |expiry| now.midpoint(expiry));
        Ok(cached.insert(CachedCredential { credential: Arc::new(credential), refresh_at }).credential.clone())
    }
}

impl CredentialProvider for ProfileCredentials {
    type Credential = AwsCredential;

    fn get_credential<'a: 'b, 'b>(&'a self) -> BoxFuture<'b, object_store::Result<Arc<AwsCredential>>> {
        let failed = |why: String| object_store::Error::Generic { store: "S3", source: why.into() };
        Box::pin(async move { self.valid_at(date::now()).await.map_err(failed) })
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const CONFIG: &str = r#"
[default]
region = us-west-1
[profile books] # of the ledger
; region = commented-out
region=eu-central-1
services = own
s3 =
  region = nested
[services own]
sts =
  endpoint_url = https://sts.example
s3 =
  endpoint_url = https://s3.example
[profile old-store]
request_checksum_calculation = when_required
[profile role]
role_arn = arn:aws:iam::1:role/x
[profile process]
credential_process = echo '{"AccessKeyId":"'$$'","SecretAccessKey":"s","Expiration":"1970-01-01T01:00:00+00:00"}'
"#;

    fn home() -> (tempfile::TempDir, impl Fn(&[(&str, &str)]) -> Settings) {
        let home = tempfile::tempdir().unwrap();
        fs::create_dir(home.path().join(".aws")).unwrap();
        fs::write(home.path().join(".aws/config"), CONFIG).unwrap();
        let path = home.path().display().to_string();
        (home, move |more: &[(&str, &str)]| {
            let more = more.iter().map(|(name, value)| (format!("AWS_{name}"), (*value).to_owned()));
            more.chain([("HOME".to_owned(), path.clone())]).collect()
        })
    }

    #[test]
    fn variables_override_the_profile_and_objects_have_checksums() {
        let (_home, variables) = home();
        let value = |more: &[(&str, &str)], key| configure(variables(more)).unwrap().get_config_value(&key);
        let books = ("PROFILE", "books");
        assert_eq!(value(&[], Key::Region).unwrap(), "us-west-1");
        assert_eq!(value(&[books], Key::Region).unwrap(), "eu-central-1");
        assert_eq!(value(&[books, ("DEFAULT_REGION", "a")], Key::Region).unwrap(), "a");
        assert_eq!(value(&[books, ("DEFAULT_REGION", "a"), ("REGION", "b")], Key::Region).unwrap(), "b");
        assert_eq!(value(&[books], Key::Endpoint).unwrap(), "https://s3.example");
        assert_eq!(value(&[books, ("ENDPOINT_URL", "https://a")], Key::Endpoint).unwrap(), "https://a");
        assert!(value(&[], Key::Checksum).is_some() && value(&[("PROFILE", "old-store")], Key::Checksum).is_none());
        assert!(value(&[("PROFILE", "role"), ("ACCESS_KEY_ID", "a")], Key::AccessKeyId).is_some());
        for (variable, text) in [
            (("PROFILE", "typo"), "no AWS profile `typo`"),
            (("PROFILE", "role"), "export-credentials"),
            (("CA_BUNDLE", "/no/such.pem"), "cannot read the CA bundle /no/such.pem"),
            (("CA_BUNDLE", "/dev/null"), "PEM format"),
        ] {
            assert!(configure(variables(&[variable])).unwrap_err().contains(text), "{text}");
        }
    }

    #[tokio::test]
    async fn credentials_are_read_again_before_they_expire() {
        let (home, variables) = home();
        let of = |name| ProfileCredentials { variables: variables(&[("PROFILE", name)]), cached: Mutex::default() };
        let books = of("books");
        for (written, now, used) in [("a", 0, "a"), ("b", REFRESH_MICROS - 1, "a"), ("b", REFRESH_MICROS, "b")] {
            let text = format!("[books]\naws_access_key_id = {written}\naws_secret_access_key = s=\n");
            fs::write(home.path().join(".aws/credentials"), text).unwrap();
            let found = books.valid_at(now).await.unwrap();
            assert_eq!((&*found.key_id, &*found.secret_key), (used, "s="));
        }
        let process = of("process");
        let first = process.valid_at(0).await.unwrap();
        assert_eq!(first, process.valid_at(29 * REFRESH_MICROS).await.unwrap());
        assert_ne!(first, process.valid_at(31 * REFRESH_MICROS).await.unwrap());
        assert!(run_credential_process("echo expired >&2; exit 1").await.unwrap_err().contains("expired"));
    }
}

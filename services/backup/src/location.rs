//! Parses the location of a backup, and recognises remote locations in the forms of other tools.

use std::path::Path;

#[derive(Debug, Eq, PartialEq)]
pub(crate) enum Location<'a> {
    Directory(&'a Path),
    Bucket { bucket: &'a str, prefix: &'a str },
}

impl Location<'_> {
    pub(crate) fn parse(url: &str) -> Result<Location<'_>, String> {
        if let Some(rest) = url.strip_prefix("s3://") {
            let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
            if bucket.is_empty()
                || !bucket.chars().all(|character| character.is_ascii_alphanumeric() || "._-".contains(character))
            {
                return Err("expected s3://BUCKET/PREFIX; the server's address belongs in AWS_ENDPOINT_URL".to_owned());
            }
            return Ok(Location::Bucket { bucket, prefix });
        }
        match url.strip_prefix("file://") {
            Some(path) if path.starts_with(['/', '.']) => Ok(Location::Directory(Path::new(path))),
            Some(_) => Err("expected file:///DIRECTORY, with three slashes and no host".to_owned()),
            None => match check_local(url) {
                Ok(()) => Ok(Location::Directory(Path::new(url))),
                Err(why) => Err(format!("{why}. For a bucket, write s3://BUCKET/PREFIX")),
            },
        }
    }
}

/// Checks the form of a backup's location: a directory, `file:///DIRECTORY` or `s3://BUCKET/PREFIX`.
///
/// # Errors
/// What is wrong, and what to write instead.
pub fn check_location(url: &str) -> Result<(), String> {
    Location::parse(url).map(drop)
}

/// Checks that a path is meant for this machine. `s3:/vault` and `user@host:x` are valid names of local directories,
/// but the user would believe that the data is elsewhere.
///
/// # Errors
/// What is wrong, and what to write instead.
pub fn check_local(path: &str) -> Result<(), String> {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    // Scripts also produce two slashes, as in `$HOME/backup` when HOME is `/`.
    let is_share = path.strip_prefix("//").is_some_and(|rest| !Path::new("/").join(first_component(rest)).exists());
    let is_bucket = first.eq_ignore_ascii_case("s3") && rest.starts_with('/');
    if first == "~" {
        Err("the shell has not expanded `~`; write the full path".to_owned())
    } else if is_share || path.starts_with(r"\\") {
        Err("it looks like a network share; mount it, and name the mount point".to_owned())
    } else if is_bucket || (first.contains(':') && !has_time_of_day(first)) {
        Err(format!("it looks like a remote location, but would be a local path; if you mean that, write ./{path}"))
    } else {
        Ok(())
    }
}

fn first_component(path: &str) -> &str {
    path.split('/').next().unwrap_or_default()
}

/// Whether the first colon belongs to a time, as in `books-2026-11-01T10:00:00`.
fn has_time_of_day(name: &str) -> bool {
    let shape = name.replace(|character: char| character.is_ascii_digit(), "0");
    shape.split_once(':').is_some_and(|(before, after)| {
        let is_hour = before
            .strip_suffix("00")
            .is_some_and(|prefix| prefix.ends_with(['T', '_', ' ']) || prefix.ends_with("00-"));
        is_hour && !before.contains('@') && after.starts_with("00") && !after.starts_with("000")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remote_locations_are_not_mistaken_for_directories() {
        let remote = r"s3:/vault s3:vault s3:store.example/vault S3://vault s3a://vault s3//vault gs://vault https://host/vault
            sftp:keeper@host:/x keeper@host:x host:/x host::module 10.0.0.12:22/x nas-01:2049/x nas-01:20/x [::1]:x rclone: C:\x \\host\share
            //no-such-host/share ~ ~/x file:/x file://host/x s3:// s3:///vault s3://host:9000/vault s3://id:secret@vault";
        for url in remote.split_whitespace() {
            assert!(Location::parse(url).is_err(), "{url}");
        }
        for path in ["b", "/mnt/a:b", "./host:x", "a/b:c", "s3/vault", "a@b", "//usr/b", "b-2026-11-01T10:00:00+01:00"]
        {
            assert_eq!(Location::parse(path), Ok(Location::Directory(Path::new(path))));
        }
        assert_eq!(Location::parse("file:///b"), Ok(Location::Directory(Path::new("/b"))));
        assert_eq!(Location::parse("s3://a.b-c/d:e/f"), Ok(Location::Bucket { bucket: "a.b-c", prefix: "d:e/f" }));
    }
}

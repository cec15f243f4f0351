//! PostgreSQL: a primary that waits for one of two standbys. A transfer is one call of a stored function.

use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use drachma::local::ports::{self, Ports};
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls, Statement};

use super::server::{START, Server, program, run};
use super::{Absent, Job, System, Work};

const MISSING: &str = "PostgreSQL is not installed; Debian has it: apt-get install postgresql";

/// The settings of each process. The primary waits until one of the standbys has also stored a commit on its disk.
const SETTINGS: &str = "
fsync = on
synchronous_commit = on
synchronous_standby_names = 'ANY 1 (s1, s2)'
max_connections = 1100
max_wal_senders = 4
hot_standby = on
shared_buffers = '256MB'
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
";

/// Locks the accounts in the order of their ids, so that transfers cannot deadlock.
const SCHEMA: &str = "
CREATE TABLE account (id bigint PRIMARY KEY, debits numeric NOT NULL DEFAULT 0, credits numeric NOT NULL DEFAULT 0);
CREATE TABLE transfer (id uuid PRIMARY KEY, debit bigint NOT NULL, credit bigint NOT NULL, amount bigint NOT NULL);
CREATE FUNCTION pay(it uuid, debit bigint, credit bigint, amount bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  INSERT INTO transfer VALUES (it, debit, credit, amount);
  IF debit < credit THEN
    UPDATE account SET debits = debits + amount WHERE id = debit;
    UPDATE account SET credits = credits + amount WHERE id = credit;
  ELSE
    UPDATE account SET credits = credits + amount WHERE id = credit;
    UPDATE account SET debits = debits + amount WHERE id = debit;
  END IF;
END $$;
";

/// PostgreSQL.
pub(super) struct Postgres {
    version: String,
    port: u16,
    // Standbys are stopped first, because the primary would wait for them.
    _servers: Vec<Server>,
    _ports: Ports,
}

/// How to run its programs, which refuse to run as root.
struct Programs {
    directory: PathBuf,
    owner: Option<(u32, u32)>,
}

impl Programs {
    fn find() -> Option<Programs> {
        let versions = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let mut directories: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
        directories.sort();
        let found = program("initdb", directories.into_iter().rev())?;
        let is_root = rustix::process::geteuid().is_root();
        let owner = if is_root { Some(user("postgres")?) } else { None };
        Some(Programs { directory: found.parent()?.to_owned(), owner })
    }

    /// A program that ends with this one, run by the owner of the data.
    fn command(&self, name: &str) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "QUIT"]);
        if let Some((user, group)) = self.owner {
            command.arg(format!("--reuid={user}")).arg(format!("--regid={group}")).arg("--clear-groups");
        }
        command.arg("--").arg(self.directory.join(name));
        command
    }

    fn directory(&self, path: &Path) -> std::io::Result<()> {
        std::fs::create_dir_all(path)?;
        let Some((user, group)) = self.owner else { return Ok(()) };
        // A temporary directory is private, and the other user must pass through it.
        if let Some(parent) = path.parent() {
            let mode = std::fs::metadata(parent)?.permissions().mode();
            std::fs::set_permissions(parent, Permissions::from_mode(mode | 0o001))?;
        }
        chown(path, Some(user), Some(group))
    }
}

/// The ids of a user and its group.
fn user(name: &str) -> Option<(u32, u32)> {
    let users = std::fs::read_to_string("/etc/passwd").ok()?;
    let fields: Vec<&str> = users.lines().map(|line| line.split(':').collect()).find(|it: &Vec<&str>| it[0] == name)?;
    Some((fields.get(2)?.parse().ok()?, fields.get(3)?.parse().ok()?))
}

impl Postgres {
    pub(super) async fn start(accounts: u64, data: &Path) -> Result<Postgres, Absent> {
        let programs = Programs::find().ok_or(Absent::Missing(MISSING))?;
        let version = run(programs.command("postgres").arg("--version"))?;
        let version = version.split_whitespace().nth(2).unwrap_or("of unknown version").to_owned();
        let taken = ports::take(3, drachma::id::random()? as u64)?;
        let ports = &taken.ports;
        programs.directory(data)?;
        let primary = data.join("primary");
        run(programs
            .command("initdb")
            .args(["-A", "trust", "-U", "bench", "-E", "UTF8", "--locale=C", "-D"])
            .arg(&primary))?;
        let file = primary.join("postgresql.conf");
        std::fs::write(&file, std::fs::read_to_string(&file)? + SETTINGS)?;
        let serve = |directory: &Path, name: &str, port: u16| {
            let mut command = programs.command("postgres");
            command.arg("-D").arg(directory).args(["-p", &port.to_string(), "-c", &format!("cluster_name={name}")]);
            Server::start(&mut command, &data.join(format!("{name}.log")))
        };
        let port = ports[0];
        let mut servers = vec![serve(&primary, "primary", port)?];
        let client = reach(port).await?;
        for (name, own) in [("s1", ports[1]), ("s2", ports[2])] {
            let directory = data.join(name);
            let mut copy = programs.command("pg_basebackup");
            copy.args(["-h", "127.0.0.1", "-U", "bench", "-c", "fast", "-R", "-p", &port.to_string(), "-D"]);
            run(copy.arg(&directory))?;
            servers.insert(0, serve(&directory, name, own)?);
        }
        let end = Instant::now() + START;
        let standbys = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'";
        while client.query_one(standbys, &[]).await?.get::<_, i64>(0) < 2 {
            if Instant::now() > end {
                return Err(Absent::Broken(format!("PostgreSQL has no synchronous standbys; see {}", data.display())));
            }
            sleep(Duration::from_millis(20)).await;
        }
        client.batch_execute(SCHEMA).await?;
        client.execute("INSERT INTO account SELECT generate_series(1, $1::bigint)", &[&(accounts as i64)]).await?;
        Ok(Postgres { version, port, _servers: servers, _ports: taken })
    }
}

/// Connects as soon as it serves requests.
async fn reach(port: u16) -> Result<Client, String> {
    let end = Instant::now() + START;
    let text = format!("host=127.0.0.1 port={port} user=bench dbname=postgres");
    loop {
        match tokio_postgres::connect(&text, NoTls).await {
            Ok((client, connection)) => {
                // It ends with the client.
                tokio::spawn(connection);
                return Ok(client);
            }
            Err(error) if Instant::now() > end => return Err(format!("PostgreSQL does not start: {error}")),
            Err(_) => sleep(Duration::from_millis(20)).await,
        }
    }
}

impl System for Postgres {
    type Session = (Client, Statement);

    fn name(&self) -> String {
        format!("postgresql {}", self.version)
    }

    fn settings(&self) -> String {
        let own = SETTINGS.lines().filter(|line| line.contains("sync"));
        format!("primary and two standbys, {}", own.collect::<Vec<_>>().join(", "))
    }

    fn does(&self, work: Work) -> bool {
        work == Work::Transfer
    }

    async fn connect(&self) -> Result<(Client, Statement), String> {
        let client = reach(self.port).await?;
        let pay = "SELECT pay($1::text::uuid, $2, $3, $4)";
        let statement = client.prepare(pay).await.map_err(|error| error.to_string())?;
        Ok((client, statement))
    }

    fn share(&self, _session: &Self::Session) -> Option<Self::Session> {
        None
    }

    async fn carry_out(&self, (client, pay): &mut (Client, Statement), job: Job) -> Result<(), String> {
        let Job::Transfer { id, debit, credit, amount } = job else { return Err("it does transfers".to_owned()) };
        let (debit, credit, amount) = (debit as i64, credit as i64, amount as i64);
        let done = client.execute(pay, &[&format!("{id:032x}"), &debit, &credit, &amount]).await;
        done.map(drop).map_err(|error| error.to_string())
    }
}

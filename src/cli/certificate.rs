//! `quorate certificate`, and the certificates that `quorate init --tls` makes.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate::config::TlsSection;
use quorate::host::system_clock;
use quorate::host::tls::{Authority, Issued, hosts_in};

use super::out::{self, Exit};
use super::source::bare;

/// Directory for the files, beside the config file.
pub const DIR: &str = "tls";
/// Name of the authority's files.
const AUTHORITY: &str = "authority";

#[derive(Debug, Args)]
pub struct CertificateOptions {
    /// Name in the certificate, and of its files: NAME.pem and NAME.key.
    ///
    /// A certificate that this authority has issued is renewed. It keeps its hosts. Running nodes reload theirs automatically.
    name: String,
    /// For a node certificate: its host names and IP addresses, separated by commas. They are added to those that it has.
    ///
    /// A new certificate without any is for a client.
    #[arg(long, value_delimiter = ',', value_name = "HOST")]
    hosts: Vec<String>,
    /// Directory with authority.pem and authority.key, and for the new files.
    #[arg(long, default_value = "./tls", value_name = "DIR")]
    dir: PathBuf,
}

/// Names and contents of files.
type Files = Vec<(String, String)>;

pub fn run(options: &CertificateOptions) -> Exit {
    issue(options)?;
    let file = options.dir.join(&options.name);
    let file = file.display();
    Ok(out::finish(&format!("Wrote {file}.pem and {file}.key.\n"), 0))
}

/// Issues a node's certificate in the directory of the CA, if that has the CA's key. Returns whether it has.
///
/// # Errors
/// Text for the user.
pub fn for_new_node(dir: &Path, name: &str, host: &str) -> Result<bool, String> {
    let has_key = dir.join(format!("{AUTHORITY}.key")).exists();
    if has_key {
        issue(&CertificateOptions {
            name: name.into(),
            hosts: vec![host.into()],
            dir: dir.into(),
        })?;
    }
    Ok(has_key)
}

fn issue(options: &CertificateOptions) -> Result<(), String> {
    let CertificateOptions { name, hosts, dir } = options;
    if name.is_empty() || name.contains('/') || name == AUTHORITY {
        return Err(format!("{name:?} can't be the name of a certificate"));
    }
    let read = |kind: &str| {
        let file = dir.join(format!("{AUTHORITY}.{kind}"));
        let text = fs::read_to_string(&file);
        text.map_err(|e| {
            format!(
                "{}: {e}. --dir must be the directory that `quorate init --tls` created",
                file.display()
            )
        })
    };
    let authority = Authority::from_pem(&read("pem")?, &read("key")?)
        .map_err(|why| format!("the CA in {} can't be used: {why}", dir.display()))?;
    let now = system_clock()();
    let hosts = [earlier_hosts(&dir.join(format!("{name}.pem")))?, hosts.clone()].concat();
    check_renewable(dir, name, &authority)?;
    let issued = if hosts.is_empty() {
        if name
            .strip_prefix("node-")
            .is_some_and(|id| id.parse::<u64>().is_ok())
        {
            return Err(format!(
                "{name} is the name of a node's certificate, and {} has none to take its hosts from. Name them with --hosts",
                dir.display()
            ));
        }
        authority.for_client(name, now)?
    } else {
        let hosts: Vec<&str> = hosts.iter().map(String::as_str).collect();
        authority.for_node(name, &hosts, &TlsSection::default().node_name, now)?
    };
    write(dir, &files(name, issued))
}

/// The hosts of the certificate that is renewed, among them the name by which nodes recognise each other. None for a client's.
fn earlier_hosts(file: &Path) -> Result<Vec<String>, String> {
    let hosts = match fs::read(file) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(e.to_string()),
        Ok(text) => hosts_in(&text),
    };
    hosts.map_err(|why| {
        format!(
            "cannot read the hosts of {}: {why}. Delete it and its key to issue a new certificate, for a node with --hosts",
            file.display()
        )
    })
}

fn files(name: &str, issued: Issued) -> Files {
    vec![
        (format!("{name}.key"), issued.key),
        (format!("{name}.pem"), issued.certificate),
    ]
}

/// A new authority and its certificates for the nodes of a cluster.
///
/// # Errors
/// A host that can't be in a certificate, or a failure of the system's random numbers.
pub fn for_cluster(hosts: &[String], count: usize) -> Result<Files, String> {
    let (now, shared) = (system_clock()(), TlsSection::default().node_name);
    let authority = Authority::new("Quorate", now)?;
    let mut all = vec![
        (format!("{AUTHORITY}.key"), authority.key()),
        (format!("{AUTHORITY}.pem"), authority.certificate().into()),
    ];
    for node in 0..count {
        let name = format!("node-{}", node + 1);
        let host = hosts.get(node).map(|host| bare(host));
        let issued = authority.for_node(&name, host.as_slice(), &shared, now)?;
        all.extend(files(&name, issued));
    }
    Ok(all)
}

/// Checks that new files replace no others, which a cluster may need.
///
/// # Errors
/// Text for the user.
pub fn check_new(dir: &Path, files: &[(String, String)]) -> Result<(), String> {
    match files
        .iter()
        .map(|(name, _)| dir.join(name))
        .find(|file| file.exists())
    {
        Some(file) => Err(format!(
            "{} exists already; remove it first, or choose another directory",
            file.display()
        )),
        None => Ok(()),
    }
}

/// Checks that the files of this name, if there are any, are of a certificate that the authority may renew.
fn check_renewable(dir: &Path, name: &str, authority: &Authority) -> Result<(), String> {
    let [certificate, key] = ["pem", "key"].map(|kind| dir.join(format!("{name}.{kind}")));
    match fs::read(&certificate) {
        Ok(text) if authority.has_issued(&text) => Ok(()),
        Ok(_) => Err(format!(
            "{} is from another CA. Move it and its key away first, or choose another name",
            certificate.display()
        )),
        Err(_) if key.exists() => Err(format!(
            "{} exists without its certificate. Remove it first, or choose another name",
            key.display()
        )),
        Err(_) => Ok(()),
    }
}

/// Writes files that only their owner can read. Each one is there as a whole or not at all.
///
/// # Errors
/// Text for the user, with the file's name.
pub fn write(dir: &Path, files: &[(String, String)]) -> Result<(), String> {
    for (name, text) in files {
        let file = dir.join(name);
        let written = write_one(dir, &file, text);
        written.map_err(|e| format!("cannot write {}: {e}", file.display()))?;
    }
    Ok(())
}

fn write_one(dir: &Path, file: &Path, text: &str) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let mut new = tempfile::NamedTempFile::new_in(dir)?;
    new.write_all(text.as_bytes())?;
    new.as_file().sync_all()?;
    new.persist(file)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use quorate::host::tls::{ClientCertificates, Credentials, NodeFiles};

    use super::*;

    #[test]
    fn certificates_are_issued_and_renewed() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let options = |name: &str, hosts: &[&str]| CertificateOptions {
            name: name.into(),
            hosts: hosts.iter().map(|host| (*host).into()).collect(),
            dir: dir.path().into(),
        };
        let missing = issue(&options("ann", &[])).expect_err("there is no authority");
        assert!(
            missing.contains("authority.pem") && missing.contains("quorate init --tls"),
            "{missing}"
        );
        write(
            dir.path(),
            &for_cluster(&["db1".into()], 1).expect("they are made"),
        )
        .expect("they are written");
        let certificate = dir.path().join("node-1.pem");
        let before = fs::read(&certificate).expect("it was written");
        assert_eq!(issue(&options("node-1", &["db1"])), Ok(()));
        assert_ne!(fs::read(&certificate).expect("it was written"), before);
        assert_eq!(issue(&options("ann", &[])), Ok(()));
        assert!(issue(&options("../ann", &[])).is_err() && issue(&options("authority", &[])).is_err());
    }

    #[test]
    fn files_from_elsewhere_are_not_replaced() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = |name: &str| dir.path().join(name);
        let made = for_cluster(&[], 1).expect("they are made");
        write(dir.path(), &made).expect("they are written");
        let foreign = Authority::new("company", 0).and_then(|other| other.for_client("ann", 0));
        write(dir.path(), &files("ann", foreign.expect("it is made"))).expect("they are written");
        let key = fs::read(file("ann.key")).expect("it was written");
        let ann = CertificateOptions {
            name: "ann".into(),
            hosts: Vec::new(),
            dir: dir.path().into(),
        };
        assert!(issue(&ann).is_err_and(|why| why.contains("another CA")));
        fs::remove_file(file("ann.pem")).expect("it is there");
        assert!(issue(&ann).is_err_and(|why| why.contains("ann.key exists")));
        assert_eq!(fs::read(file("ann.key")).expect("it is there"), key);

        // Careful users keep the authority's key on another machine.
        fs::remove_file(file("authority.key")).expect("it is there");
        assert!(check_new(dir.path(), &made).is_err_and(|why| why.contains("authority.pem")));
    }

    #[test]
    fn a_renewed_certificate_keeps_its_hosts_or_is_refused() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let file = |name: &str| dir.path().join(name);
        let renew = |name: &str, hosts: &[&str]| {
            let hosts = hosts.iter().map(|host| (*host).into()).collect();
            issue(&CertificateOptions {
                name: name.into(),
                hosts,
                dir: dir.path().into(),
            })?;
            earlier_hosts(&file(&format!("{name}.pem"))).map(|hosts| hosts.join(" "))
        };
        let made = for_cluster(&["db1".into()], 1).expect("they are made");
        write(dir.path(), &made).expect("they are written");
        let first = "db1 localhost 127.0.0.1 ::1 quorate-node";
        assert_eq!(renew("node-1", &[]), Ok(first.into()));
        assert_eq!(renew("node-1", &["10.0.0.1"]), Ok(format!("{first} 10.0.0.1")));
        assert_eq!(
            [renew("ann", &[]), renew("ann", &[])],
            [Ok(String::new()), Ok(String::new())]
        );
        assert!(renew("node-2", &[]).is_err_and(|why| why.contains("--hosts")));
        fs::write(file("node-1.pem"), "torn").expect("it can be written");
        assert!(renew("node-1", &["db1"]).is_err_and(|why| why.contains("node-1.pem")));

        // While the authority is replaced, its file has two certificates.
        let other = Authority::new("other", 0).expect("it is made");
        fs::write(file("authority.key"), other.key()).expect("it can be written");
        assert!(renew("ann", &[]).is_err_and(|why| why.contains("belongs to its key")));
        fs::write(file("authority.pem"), made[1].1.clone() + other.certificate()).expect("it can be written");
        assert!(renew("node-3", &["db3"]).is_ok());
        let loaded = Credentials::load(NodeFiles {
            certificate: file("node-3.pem"),
            key: file("node-3.key"),
            authority: Some(file("authority.pem")),
            clients: ClientCertificates::Off,
            node_name: None,
        });
        let issuer = loaded.expect("it is usable").expiring_issuer();
        assert!(issuer.is_some_and(|issuer| issuer.contains("\"other\"")));
    }
}

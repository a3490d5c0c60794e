//! Creates a certificate authority (CA) for a cluster, and issues a certificate for each node.
//!
//! This is for users without a CA of their own. Any other CA works if it puts the same names into its certificates.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use jiff::{Span, Timestamp as Moment, tz::TimeZone};
use lally_domain::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, SanType, date_time_ymd,
};

use super::errors::TlsError;
use super::peers::cluster_domain;
use super::pem;

/// The file name of the CA certificate.
pub const CA_CERT: &str = "ca.pem";

/// The file name of the CA's private key. Nodes do not need it.
pub const CA_KEY: &str = "ca.key";

/// Certificates are valid from a day before they are issued, because clocks differ and dates here are whole days.
const VALID_BEFORE_DAYS: i64 = 1;

/// The contents of a node's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subject<'a> {
    /// The name of the node. It is also used as a file name.
    pub name: &'a str,
    /// The DNS names and IP addresses at which clients reach the node. Its name and the loopback are always added.
    pub hosts: &'a [String],
    /// The name of the cluster.
    pub cluster: &'a str,
    /// How many days the certificate is valid.
    pub days: u32,
}

/// The files of a new certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Issued {
    /// The certificate.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// Creates a CA in this directory, with the files [`CA_CERT`] and [`CA_KEY`]. The directory is created if it does not
/// exist. The CA is valid for this many days.
///
/// # Errors
/// [`TlsError`], also if the files exist. Nothing is changed then.
pub fn create_authority(dir: &Path, days: u32, now: Timestamp) -> Result<Issued, TlsError> {
    let issued = Issued { cert: dir.join(CA_CERT), key: dir.join(CA_KEY) };
    let mut params = params("Lally cluster authority", days, now)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let key = KeyPair::generate().map_err(failed)?;
    let cert = params.self_signed(&key).map_err(failed)?;
    write(dir, &issued, &cert.pem(), &key.serialize_pem())?;
    Ok(issued)
}

/// Issues a certificate for a node with the CA in this directory. The files are created there and have the name of
/// the node.
///
/// # Errors
/// [`TlsError`], also if the files exist. Nothing is changed then.
pub fn issue(dir: &Path, subject: &Subject<'_>, now: Timestamp) -> Result<Issued, TlsError> {
    let Subject { name, hosts, cluster, days } = *subject;
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    if name.is_empty() || name.len() > 63 || !name.chars().all(is_plain) || name.starts_with('.') {
        return Err(TlsError::Refused(format!(
            "{name:?} is not a valid name for a node; expected 1 to 63 characters of A-Z, a-z, 0-9, '.', '_' and '-'"
        )));
    }
    if name == "ca" {
        return Err(TlsError::Refused(
            "\"ca\" is reserved for the certificate authority; choose another name for the node"
                .into(),
        ));
    }
    let issued =
        Issued { cert: dir.join(format!("{name}.pem")), key: dir.join(format!("{name}.key")) };
    let (ca_cert, ca_key) = (dir.join(CA_CERT), dir.join(CA_KEY));
    let ca_key = KeyPair::from_pem(&text(&ca_key)?)
        .map_err(|error| TlsError::wrong(&ca_key, error.to_string()))?;
    let authority = Issuer::from_ca_cert_pem(&text(&ca_cert)?, ca_key)
        .map_err(|error| TlsError::wrong(&ca_cert, error.to_string()))?;

    let mut params = params(name, days, now)?;
    let cluster = cluster_domain(cluster)?.to_str().into_owned();
    let known_by = [name, "localhost", "127.0.0.1", "::1"].into_iter();
    params.subject_alt_names = [cluster.as_str()]
        .into_iter()
        .chain(known_by)
        .chain(hosts.iter().map(String::as_str))
        .map(san)
        .collect::<Result<_, _>>()?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.use_authority_key_identifier_extension = true;
    let key = KeyPair::generate().map_err(failed)?;
    let cert = params.signed_by(&key, &authority).map_err(failed)?;
    write(dir, &issued, &cert.pem(), &key.serialize_pem())?;
    Ok(issued)
}

fn params(name: &str, days: u32, now: Timestamp) -> Result<CertificateParams, TlsError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    let (year, month, day) = date(now, -VALID_BEFORE_DAYS)?;
    params.not_before = date_time_ymd(year, month, day);
    // Plus one, because the last day counts as a whole.
    let (year, month, day) = date(now, i64::from(days) + 1)?;
    params.not_after = date_time_ymd(year, month, day);
    Ok(params)
}

/// Year, month and day, this many days from now.
fn date(now: Timestamp, days: i64) -> Result<(i32, u8, u8), TlsError> {
    let too_far = |error: jiff::Error| {
        TlsError::Refused(format!("{days} days from now is not a valid date: {error}"))
    };
    let now = Moment::from_nanosecond(i128::from(now.as_nanos())).map_err(too_far)?;
    let span = Span::new().try_days(days).map_err(too_far)?;
    let date = now.to_zoned(TimeZone::UTC).checked_add(span).map_err(too_far)?.date();
    Ok((date.year().into(), date.month().unsigned_abs(), date.day().unsigned_abs()))
}

fn san(host: &str) -> Result<SanType, TlsError> {
    if let Ok(ip) = host.parse::<IpAddr>() {
        return Ok(SanType::IpAddress(ip));
    }
    let wrong = || {
        TlsError::Refused(format!(
            "{host:?} is not a valid host; expected a DNS name or an IP address, without a port"
        ))
    };
    let is_name = tokio_rustls::rustls::pki_types::DnsName::try_from(host).is_ok();
    let name = host.try_into().ok().filter(|_| is_name);
    name.map(SanType::DnsName).ok_or_else(wrong)
}

fn failed(error: impl std::fmt::Display) -> TlsError {
    TlsError::Refused(format!("cannot create a certificate: {error}"))
}

fn text(path: &Path) -> Result<String, TlsError> {
    String::from_utf8(pem::read(path)?).map_err(|_| TlsError::wrong(path, "not a PEM file"))
}

/// Writes both files, or none of them.
fn write(dir: &Path, issued: &Issued, cert: &str, key: &str) -> Result<(), TlsError> {
    let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    made.map_err(|error| TlsError::Io { path: dir.to_owned(), error })?;
    create(&issued.key, key, 0o600)?;
    create(&issued.cert, cert, 0o644).inspect_err(|_| {
        fs::remove_file(&issued.key).ok();
    })
}

fn create(path: &Path, text: &str, mode: u32) -> Result<(), TlsError> {
    let failed = |error: io::Error| {
        if error.kind() == io::ErrorKind::AlreadyExists {
            let wrong = "it exists; move it away, or choose another name";
            return TlsError::wrong(path, wrong);
        }
        TlsError::Io { path: path.to_owned(), error }
    };
    let opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(path);
    let mut file = opened.map_err(failed)?;
    file.write_all(text.as_bytes()).and_then(|()| file.sync_all()).map_err(|error| {
        fs::remove_file(path).ok();
        failed(error)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{HttpTls, PeerTls, PeerTlsFiles, trusting};
    use std::os::unix::fs::PermissionsExt;

    /// 2026-11-24. Certificates are checked with the real clock, so they must be valid for many days.
    const NOW: Timestamp = Timestamp::from_nanos(1_795_500_000_000_000_000);
    const DAYS: u32 = 36_500;

    fn of<'a>(name: &'a str, cluster: &'a str) -> Subject<'a> {
        Subject { name, hosts: &[], cluster, days: DAYS }
    }

    fn files(dir: &Path, node: &Issued) -> PeerTlsFiles {
        PeerTlsFiles { ca: dir.join(CA_CERT), cert: node.cert.clone(), key: node.key.clone() }
    }

    #[test]
    fn issued_certificate_is_trusted_only_in_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        create_authority(dir, DAYS, NOW).unwrap();
        for cluster in ["lally", "My_Cluster", "eu-1.prod", "9"] {
            let node = issue(dir, &of(&format!("n-{cluster}"), cluster), NOW).unwrap();
            PeerTls::open(files(dir, &node), cluster).unwrap();
            let other = PeerTls::open(files(dir, &node), "other").unwrap_err().to_string();
            assert!(other.contains("other nodes would reject"), "{other}");
            HttpTls::open(&node.cert, &node.key).unwrap();
        }
        trusting(Some(&dir.join(CA_CERT))).unwrap();
        fs::write(dir.join("empty.pem"), "").unwrap();
        let none = trusting(Some(&dir.join("empty.pem"))).unwrap_err().to_string();
        assert!(none.contains("empty.pem") && none.contains("no certificate"), "{none}");
    }

    #[test]
    fn foreign_or_expired_certificate_is_rejected() {
        let (ours, theirs) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        create_authority(ours.path(), DAYS, NOW).unwrap();
        create_authority(theirs.path(), DAYS, NOW).unwrap();
        let foreign = issue(theirs.path(), &of("a", "lally"), NOW).unwrap();
        assert!(PeerTls::open(files(ours.path(), &foreign), "lally").is_err());
        let long_ago = Timestamp::from_nanos(1_000_000_000_000_000_000);
        let over = issue(ours.path(), &Subject { days: 30, ..of("b", "lally") }, long_ago).unwrap();
        let said = PeerTls::open(files(ours.path(), &over), "lally").unwrap_err().to_string();
        assert!(said.contains("b.pem") && said.to_lowercase().contains("expired"), "{said}");
    }

    #[test]
    fn keys_are_owner_only_and_files_are_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        let dir = &dir.path().join("deep/tls");
        let authority = create_authority(dir, DAYS, NOW).unwrap();
        let hosts = ["db-1.internal".to_owned(), "10.0.0.1".to_owned()];
        let node = issue(dir, &Subject { hosts: &hosts, ..of("a", "c") }, NOW).unwrap();
        let all = [&authority.cert, &authority.key, &node.cert, &node.key];
        let before = all.map(|path| fs::read(path).unwrap());
        for key in [&authority.key, &node.key] {
            assert_eq!(fs::metadata(key).unwrap().permissions().mode() & 0o777, 0o600);
        }
        let again = create_authority(dir, DAYS, NOW).unwrap_err().to_string();
        assert!(again.contains("it exists"), "{again}");
        assert!(issue(dir, &of("a", "c"), NOW).is_err());
        fs::remove_file(&node.key).unwrap();
        assert!(issue(dir, &of("a", "c"), NOW).is_err());
        assert!(!node.key.exists());
        assert_eq!(all.map(|path| fs::read(path).ok())[..3], before.map(Some)[..3]);
    }

    #[test]
    fn invalid_subject_error_names_expected_form() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        assert!(issue(dir, &of("a", "c"), NOW).unwrap_err().to_string().contains("ca.key"));
        create_authority(dir, DAYS, NOW).unwrap();
        for (name, host, cluster, says) in [
            ("", "h", "c", "name for a node"),
            ("a/b", "h", "c", "name for a node"),
            ("..", "h", "c", "name for a node"),
            ("ca", "h", "c", "authority"),
            ("a", "h:1", "c", "without a port"),
            ("a", "", "c", "without a port"),
            ("a", "h", "c..d", "cannot be used in a certificate"),
            ("a", "h", ".c", "cannot be used in a certificate"),
        ] {
            let refused = issue(dir, &Subject { hosts: &[host.into()], ..of(name, cluster) }, NOW)
                .unwrap_err();
            assert!(refused.to_string().contains(says), "{name} {host} {cluster}: {refused}");
        }
        assert_eq!(fs::read_dir(dir).unwrap().count(), 2);
    }
}

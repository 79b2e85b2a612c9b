//! `synod cert`: an authority, and certificates for members and clients.

use crate::common::failure::{Done, Failure};
use clap::Args;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, date_time_ymd,
};
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

pub const EXAMPLE: &str = "\
Example: a cluster on this machine that encrypts all connections, and requires
certificates from its clients and members (mTLS):
  synod cert --out certs --host 127.0.0.1
  export SYNOD_CERT_FILE=certs/member.pem SYNOD_KEY_FILE=certs/member.key
  export SYNOD_PEER_CERT_FILE=certs/member.pem
  export SYNOD_PEER_KEY_FILE=certs/member.key
  export SYNOD_TRUSTED_CA_FILE=certs/ca.pem
  export SYNOD_PEER_TRUSTED_CA_FILE=certs/ca.pem
  export SYNOD_MEMBERS='
    n1=127.0.0.1:2380,127.0.0.1:2379
    n2=127.0.0.1:2480,127.0.0.1:2479
    n3=127.0.0.1:2580,127.0.0.1:2579'
  synod serve --name n1 --data-dir n1.data &
  synod serve --name n2 --data-dir n2.data &
  synod serve --name n3 --data-dir n3.data &

Then use it with the client's certificate:
  export SYNOD_ENDPOINTS=https://127.0.0.1:2379,https://127.0.0.1:2479
  export SYNOD_CACERT=certs/ca.pem
  export SYNOD_CERT=certs/client.pem SYNOD_KEY=certs/client.key
  synod put greeting hello
  synod get greeting
  synod put --etcd greeting hello
  etcdctl --endpoints=$SYNOD_ENDPOINTS --cacert=certs/ca.pem \\
      --cert=certs/client.pem --key=certs/client.key get greeting

If the directory already has a CA, the command only adds certificates:
  synod cert --out certs --host n4.example --member n4
  synod cert --out certs --client alice

Replace a certificate before it expires. It keeps its names, and gets a new key:
  synod cert --out certs --renew alice

docs/how-to/security.md explains the options, and what they protect from.";

/// Common name of the authority. Certificates name their issuer by it.
const AUTHORITY: &str = "Synod authority";
/// Days until the authority expires.
const AUTHORITY_DAYS: u32 = 3650;
/// Time before now at which certificates become valid, because clocks differ.
const VALID_BEFORE: Duration = Duration::from_secs(3600);
/// Extensions of the files of a key and of its certificate.
const EXTENSIONS: [&str; 2] = ["key", "pem"];
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Options of `synod cert`.
#[derive(Args, Debug)]
pub struct Cert {
    /// Directory for the certificates and keys
    #[arg(long, value_name = "DIR", default_value = "certs")]
    pub out: PathBuf,
    /// Host name or IP address of a member (a subject alternative name); can be repeated
    #[arg(long = "host", value_name = "HOST")]
    pub hosts: Vec<String>,
    /// Name of the member certificate and its files
    #[arg(long, value_name = "NAME", default_value = "member")]
    pub member: String,
    /// Common name of a client certificate to create [default: `client`, if the CA is new]
    #[arg(long, value_name = "NAME")]
    pub client: Option<String>,
    /// Replace NAME.pem and NAME.key by a new certificate with the same common name and hosts
    #[arg(long, value_name = "NAME", conflicts_with_all = ["hosts", "member", "client"])]
    pub renew: Option<String>,
    /// Days until the certificates expire
    #[arg(long, value_name = "NUMBER", default_value_t = 365,
          value_parser = clap::value_parser!(u32).range(1..=i64::from(AUTHORITY_DAYS)))]
    pub days: u32,
}

pub fn run(options: &Cert) -> Done {
    if let Some(name) = &options.renew {
        return renew(options, name);
    }
    let authority = options.out.join("ca.key");
    let is_new = !authority.exists();
    let client = options.client.clone().or_else(|| is_new.then(|| "client".to_owned()));
    if options.hosts.is_empty() && (is_new || client.is_none()) {
        return Err(Failure::Usage(
            "No host is given. Name the hosts of the members' addresses, such as --host 127.0.0.1.".into(),
        ));
    }
    options.hosts.iter().try_for_each(|host| check_host(host))?;
    let member = (!options.hosts.is_empty()).then(|| options.member.clone());
    let names: Vec<&String> = member.iter().chain(&client).collect();
    names.iter().try_for_each(|name| check_name(name))?;
    if names.len() == 2 && names[0] == names[1] {
        return Err(Failure::Usage(format!(
            "--member and --client are both {}: choose two names.",
            names[0]
        )));
    }
    let files = names.iter().flat_map(|name| [format!("{name}.pem"), format!("{name}.key")]);
    let mut files = files.chain(is_new.then(|| "ca.pem".to_owned())).map(|name| options.out.join(name));
    if let Some(existing) = files.find(|path| path.exists()) {
        return Err(Failure::Usage(format!(
            "{} exists already. Nothing was changed. To replace a certificate, use --renew. For a new one, \
             choose another name, or another folder with --out.",
            existing.display()
        )));
    }
    create(options, is_new, member.as_deref(), client.as_deref())
}

/// Creates a file with a self-signed certificate and its key, unless it exists.
pub fn ensure_self_signed(path: &Path, hosts: &[String]) -> Done {
    if path.exists() {
        return Ok(());
    }
    let key = new_key()?;
    let certificate = named("etcd", hosts, AUTHORITY_DAYS)?.self_signed(&key).map_err(failed)?;

    let write = || {
        let temporary = path.with_extension("new");
        let mut file =
            OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&temporary)?;
        file.write_all((certificate.pem() + &key.serialize_pem()).as_bytes())?;
        file.sync_all()?;
        fs::rename(temporary, path)
    };
    write().map_err(|error| Failure::Storage(format!("Cannot write {}: {error}.", path.display())))
}

/// Creates the authority if it is new, and the certificates.
fn create(options: &Cert, is_new: bool, member: Option<&str>, client: Option<&str>) -> Done {
    let unusable =
        |error: io::Error| Failure::Usage(format!("Cannot write to {}: {error}.", options.out.display()));
    fs::create_dir_all(&options.out).map_err(unusable)?;
    let issuer = match is_new {
        true => {
            let key = new_key()?;
            let params = authority()?;
            let certificate = params.self_signed(&key).map_err(failed)?;
            save(&options.out, "ca", &certificate, &key).map_err(unusable)?;
            Issuer::new(params, key)
        }
        false => read_authority(&options.out)?,
    };
    for (name, hosts) in [(member, &options.hosts[..]), (client, &[])] {
        if let Some(name) = name {
            let (certificate, key) = issue(&issuer, name, hosts, options.days)?;
            save(&options.out, name, &certificate, &key).map_err(unusable)?;
        }
    }
    for (name, purpose) in [(is_new.then_some("ca"), "authority"), (member, "members"), (client, "client")] {
        if let Some(name) = name {
            println!(
                "{}  {purpose}, with its key {name}.key",
                options.out.join(format!("{name}.pem")).display()
            );
        }
    }
    if is_new {
        println!("Keep ca.key secret, away from the members: whoever has it can create certificates.");
    }
    Ok(())
}

/// Replaces a certificate and its key. A member that reads them in between keeps its old pair.
fn renew(options: &Cert, name: &str) -> Done {
    check_name(name)?;
    let file = |name: &str, extension: &str| options.out.join(format!("{name}.{extension}"));
    let old = synod_tls::certificate_names(&file(name, "pem"))
        .map_err(|error| Failure::Usage(format!("Nothing was renewed: {error}.")))?;
    let (certificate, key) =
        issue(&read_authority(&options.out)?, &old.common_name, &old.hosts, options.days)?;

    // No certificate has a name that begins with a dot.
    let draft = format!(".{name}");
    let replace = || {
        // An interrupted renewal may have left these files.
        EXTENSIONS.iter().for_each(|extension| _ = fs::remove_file(file(&draft, extension)));
        save(&options.out, &draft, &certificate, &key)?;
        for extension in EXTENSIONS {
            keep_access(&file(name, extension), &file(&draft, extension))?;
        }
        for extension in EXTENSIONS {
            fs::rename(file(&draft, extension), file(name, extension))?;
        }
        fs::File::open(&options.out)?.sync_all()
    };
    replace()
        .map_err(|error| Failure::Usage(format!("Cannot write to {}: {error}.", options.out.display())))?;
    println!(
        "{}  renewed for {} days, with its new key {name}.key\nThe old certificate stays valid until it \
         expires or is revoked. Its serial number is {}.",
        file(name, "pem").display(),
        options.days,
        old.serial
    );
    Ok(())
}

/// Gives a new file the owner and the mode of the one that it replaces, so that the same program can read it.
fn keep_access(old: &Path, new: &Path) -> io::Result<()> {
    let Ok(old) = fs::metadata(old) else { return Ok(()) };
    chown(new, Some(old.uid()), Some(old.gid()))?;
    fs::set_permissions(new, old.permissions())
}

fn read_authority(directory: &Path) -> Result<Issuer<'static, KeyPair>, Failure> {
    let path = directory.join("ca.key");
    let text = synod_text_file::read(&path)
        .map_err(|error| Failure::Usage(format!("Cannot read {}: {error}.", path.display())))?;
    let key = KeyPair::from_pem(&text).map_err(|_| {
        Failure::Usage(format!("{} is not a key that `synod cert` has created.", path.display()))
    })?;
    Ok(Issuer::new(authority()?, key))
}

/// Creates the certificate of a member, or without hosts, of a client.
fn issue(
    issuer: &Issuer<'_, KeyPair>,
    name: &str,
    hosts: &[String],
    days: u32,
) -> Result<(Certificate, KeyPair), Failure> {
    let key = new_key()?;
    let mut params = named(name, hosts, days)?;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    // Members are clients too: of each other, and of other clusters.
    let server = (!hosts.is_empty()).then_some(ExtendedKeyUsagePurpose::ServerAuth);
    params.extended_key_usages = server.into_iter().chain([ExtendedKeyUsagePurpose::ClientAuth]).collect();
    Ok((params.signed_by(&key, issuer).map_err(failed)?, key))
}

/// Returns the description of the authority. It is always the same, so that the key alone can issue more
/// certificates.
fn authority() -> Result<CertificateParams, Failure> {
    let mut params = named(AUTHORITY, &[], AUTHORITY_DAYS)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn named(name: &str, hosts: &[String], days: u32) -> Result<CertificateParams, Failure> {
    let mut params = CertificateParams::new(hosts.to_vec()).map_err(failed)?;
    params.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    params.not_before = date_time_ymd(1970, 1, 1) + now.saturating_sub(VALID_BEFORE);
    params.not_after = date_time_ymd(1970, 1, 1) + now + DAY * days;
    params.use_authority_key_identifier_extension = true;
    Ok(params)
}

fn new_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(failed)
}

fn failed(error: rcgen::Error) -> Failure {
    Failure::Usage(format!("Cannot create the certificate: {error}."))
}

/// Writes a certificate, and its key so that only its owner can read it. Never overwrites a file.
fn save(directory: &Path, name: &str, certificate: &Certificate, key: &KeyPair) -> io::Result<()> {
    for (extension, mode, text) in [("key", 0o600, key.serialize_pem()), ("pem", 0o644, certificate.pem())] {
        let path = directory.join(format!("{name}.{extension}"));
        let mut file = OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
    }
    fs::File::open(directory)?.sync_all()
}

fn check_host(host: &str) -> Result<(), Failure> {
    let is_name = !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.*".contains(c));
    match is_name || host.parse::<IpAddr>().is_ok() {
        true => Ok(()),
        false => Err(Failure::Usage(format!(
            "{host:?} is neither a host name nor an IP address. Write it without a scheme and a port, such as \
             n1.example or 10.0.0.1."
        ))),
    }
}

fn check_name(name: &str) -> Result<(), Failure> {
    let is_plain = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    match is_plain && name != "ca" && !name.is_empty() && !name.starts_with('.') {
        true => Ok(()),
        false => Err(Failure::Usage(format!(
            "{name:?} cannot be the name of a certificate: use letters, digits, dashes and dots, and not `ca`."
        ))),
    }
}

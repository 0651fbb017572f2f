//! The names of backups, the keys of their objects, and the way from a name to a manifest.

use super::manifest::Unreadable;
use super::{BackupError, Manifest, index};
use duramen_store::Store;

/// The prefixes of manifests, of cold files, of the leases of running backups, and of their notes.
pub(super) const MANIFESTS: &str = "backups";
pub(super) const DATA: &str = "data";
pub(super) const LEASES: &str = "running";
pub(super) const UNFINISHED: &str = "unfinished";
/// How many objects are removed at a time.
pub(super) const DELETIONS_MAX: usize = 16;

/// A backup's name; `9` stands for a decimal digit, `f` for a hexadecimal one.
const NAME: &str = "99999999T999999.999Z-ffffffff";
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

fn fits(text: &str, pattern: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| match wanted {
        b'9' => byte.is_ascii_digit(),
        b'f' => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
        _ => byte == wanted,
    };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(fits)
}

pub(super) fn is_name(name: &str) -> bool {
    fits(name, NAME)
}

/// Whether this is the name of a cold file with these offsets.
pub(super) fn is_file_name(name: &str, base: u64, end: u64) -> bool {
    let rest = name.strip_prefix(&format!("{base:020}-{end:020}-"));
    let parts = rest.and_then(|rest| rest.strip_suffix(".cold")?.split_once('-'));
    parts.is_some_and(|(newest, crc)| {
        (1..=19).contains(&newest.len())
            && newest.bytes().all(|byte| byte.is_ascii_digit())
            && fits(crc, "ffffffff")
    })
}

/// A name that sorts after `newest`, also if the clock has gone back.
pub(super) fn new_name(now_ms: i64, newest: Option<&str>) -> String {
    let time_of = |name: &str| {
        let civil = jiff::civil::DateTime::strptime(TIME, name.split('-').next()?).ok()?;
        Some(jiff::tz::Offset::UTC.to_timestamp(civil).ok()?.as_millisecond())
    };
    let at = newest.and_then(time_of).map_or(now_ms, |newest| now_ms.max(newest + 1));
    let at = jiff::Timestamp::from_millisecond(at).unwrap_or_default();
    format!("{}-{:08x}", at.strftime(TIME), uuid::Uuid::new_v4().as_fields().0)
}

pub(super) fn manifest_key(name: &str) -> String {
    format!("{MANIFESTS}/{name}")
}

/// The backup that wrote this object, if it is a cold file of a backup.
pub(super) fn writer_of(key: &str) -> Option<&str> {
    let (name, file) = key.strip_prefix(DATA)?.strip_prefix('/')?.split_once('/')?;
    let file = file.splitn(3, '-').nth(2).filter(|_| !file.contains('/'))?;
    let mut offsets = file.split('-').map(str::parse);
    let is_file = is_file_name(file, offsets.next()?.ok()?, offsets.next()?.ok()?);
    (is_name(name) && is_file).then_some(name)
}

/// The backup whose manifest or lease this is.
pub(super) fn name_in<'k>(key: &'k str, prefix: &str) -> Option<&'k str> {
    key.strip_prefix(prefix)?.strip_prefix('/').filter(|name| is_name(name))
}

pub(super) fn unknown(store: &Store, name: &str) -> BackupError {
    BackupError::Unknown { name: name.into(), place: store.name("") }
}

/// The names of the complete backups, oldest first.
///
/// # Errors
/// The store failed.
pub async fn names(store: &Store) -> Result<Vec<String>, BackupError> {
    let mut names = listed_names(store).await?;
    let listed = names.len();
    for name in index::read(store).await? {
        if names[..listed].binary_search(&name).is_err() && store.has(&manifest_key(&name)).await? {
            names.push(name);
        }
    }
    names.sort_unstable();
    Ok(names)
}

/// The newest backup that was begun after `name` and has no manifest: it has failed, or is still running.
///
/// # Errors
/// The store failed.
pub async fn unfinished_after(store: &Store, name: &str) -> Result<Option<String>, BackupError> {
    let Some(newest) = index::read(store).await?.pop_last() else { return Ok(None) };
    let is_unfinished = newest.as_str() > name && !store.has(&manifest_key(&newest)).await?;
    Ok(is_unfinished.then_some(newest))
}

/// Those of [`names`] that a listing shows.
pub(super) async fn listed_names(store: &Store) -> Result<Vec<String>, BackupError> {
    let listed = store.list(MANIFESTS).await?;
    Ok(listed.iter().filter_map(|it| name_in(&it.key, MANIFESTS)).map(str::to_owned).collect())
}

/// The manifest of a backup; without a name, of the newest.
///
/// # Errors
/// There is no such backup, its manifest cannot be read, or the store failed.
pub async fn open(store: &Store, name: Option<&str>) -> Result<Manifest, BackupError> {
    let name = match name {
        Some(name) if is_name(name) => name.to_owned(),
        Some(name) => return Err(unknown(store, name)),
        None => names(store).await?.pop().ok_or(BackupError::NoBackup { place: store.name("") })?,
    };
    let key = manifest_key(&name);
    let bytes = match store.get(&key).await {
        Err(error) if error.is_not_found() => return Err(unknown(store, &name)),
        read => read?,
    };
    let object = store.name(&key);
    match Manifest::decode(&bytes) {
        Ok(manifest) if manifest.name == name => Ok(manifest),
        Ok(_) => Err(BackupError::Damaged { object, reason: "it is of another backup".into() }),
        Err(Unreadable::Newer) => Err(BackupError::Newer { object }),
        Err(Unreadable::Damaged(reason)) => Err(BackupError::Damaged { object, reason }),
    }
}

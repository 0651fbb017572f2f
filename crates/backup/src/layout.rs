//! Defines the names of backups and the keys of their objects, and loads manifests by name.

use super::manifest::Unreadable;
use super::{BackupError, Manifest, index};
use duramen_store::Store;

/// The key prefix of the backups' manifests.
pub(super) const MANIFESTS: &str = "backups";
/// The key prefix of the cold files, which hold the records.
pub(super) const DATA: &str = "data";
/// The key prefix of the leases of running backups.
pub(super) const LEASES: &str = "running";
/// The key prefix of the progress notes of unfinished backups.
pub(super) const UNFINISHED: &str = "unfinished";
/// The suffix that turns the key of a data file into the key of its damage mark, an empty object that a failed
/// verification leaves.
pub(super) const DAMAGE_SUFFIX: &str = ".damaged";
/// The maximum number of concurrent object deletions.
pub(super) const DELETIONS_MAX: usize = 16;

/// The pattern of a backup's name, where `9` stands for a decimal digit and `f` for a hexadecimal one.
const NAME_PATTERN: &str = "99999999T999999.999Z-ffffffff";
const TIME_FORMAT: &str = "%Y%m%dT%H%M%S%.3fZ";

fn matches_pattern(text: &str, pattern: &str) -> bool {
    let fits = |(byte, wanted): (u8, u8)| match wanted {
        b'9' => byte.is_ascii_digit(),
        b'f' => matches!(byte, b'0'..=b'9' | b'a'..=b'f'),
        _ => byte == wanted,
    };
    text.len() == pattern.len() && text.bytes().zip(pattern.bytes()).all(fits)
}

pub(super) fn is_name(name: &str) -> bool {
    matches_pattern(name, NAME_PATTERN)
}

/// Returns whether `name` is the name of a cold file with these offsets.
pub(super) fn is_file_name(name: &str, base: u64, end: u64) -> bool {
    let rest = name.strip_prefix(&format!("{base:020}-{end:020}-"));
    let parts = rest.and_then(|rest| rest.strip_suffix(".cold")?.split_once('-'));
    parts.is_some_and(|(newest, crc)| {
        (1..=19).contains(&newest.len())
            && newest.bytes().all(|byte| byte.is_ascii_digit())
            && matches_pattern(crc, "ffffffff")
    })
}

/// Returns a new backup name that sorts after `newest`, even if the clock has gone backwards.
pub(super) fn new_name(now_ms: i64, newest: Option<&str>) -> String {
    let time_of = |name: &str| {
        let civil = jiff::civil::DateTime::strptime(TIME_FORMAT, name.split('-').next()?).ok()?;
        Some(jiff::tz::Offset::UTC.to_timestamp(civil).ok()?.as_millisecond())
    };
    let at = newest.and_then(time_of).map_or(now_ms, |newest| now_ms.max(newest + 1));
    let at = jiff::Timestamp::from_millisecond(at).unwrap_or_default();
    format!("{}-{:08x}", at.strftime(TIME_FORMAT), uuid::Uuid::new_v4().as_fields().0)
}

pub(super) fn manifest_key(name: &str) -> String {
    format!("{MANIFESTS}/{name}")
}

/// Returns the name of the backup that wrote this object, if the object is a backup's cold file.
pub(super) fn writer_of(key: &str) -> Option<&str> {
    let (name, file) = key.strip_prefix(DATA)?.strip_prefix('/')?.split_once('/')?;
    if file.contains('/') {
        return None;
    }
    let file = file.splitn(3, '-').nth(2)?;
    let mut offsets = file.split('-').map(str::parse);
    let is_file = is_file_name(file, offsets.next()?.ok()?, offsets.next()?.ok()?);
    (is_name(name) && is_file).then_some(name)
}

/// Returns the backup name in the key of a manifest or a lease.
pub(super) fn name_in<'k>(key: &'k str, prefix: &str) -> Option<&'k str> {
    key.strip_prefix(prefix)?.strip_prefix('/').filter(|name| is_name(name))
}

pub(super) fn unknown_backup_error(store: &Store, name: &str) -> BackupError {
    BackupError::Unknown { name: name.into(), place: store.name("") }
}

/// Returns the names of the complete backups, oldest first.
///
/// # Errors
/// Fails if a request to the object store fails.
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

/// Returns the name of the newest backup if that backup is newer than `name` and unfinished. An unfinished backup has
/// no manifest, because it failed or is still running.
///
/// # Errors
/// The store failed.
pub async fn unfinished_after(store: &Store, name: &str) -> Result<Option<String>, BackupError> {
    let Some(newest) = index::read(store).await?.pop_last() else { return Ok(None) };
    let is_unfinished = newest.as_str() > name && !store.has(&manifest_key(&newest)).await?;
    Ok(is_unfinished.then_some(newest))
}

/// Returns the complete backups that appear in the store's listing. Unlike [`names`], this ignores the backup index.
pub(super) async fn listed_names(store: &Store) -> Result<Vec<String>, BackupError> {
    let listed = store.list(MANIFESTS).await?;
    Ok(listed.iter().filter_map(|it| name_in(&it.key, MANIFESTS)).map(str::to_owned).collect())
}

/// Loads the manifest of the named backup, or of the newest backup if `name` is `None`.
///
/// # Errors
/// There is no such backup, its manifest cannot be read, or the store failed.
pub async fn open(store: &Store, name: Option<&str>) -> Result<Manifest, BackupError> {
    let name = match name {
        Some(name) if is_name(name) => name.to_owned(),
        Some(name) => return Err(unknown_backup_error(store, name)),
        None => names(store).await?.pop().ok_or(BackupError::NoBackup { place: store.name("") })?,
    };
    let key = manifest_key(&name);
    let bytes = match store.get(&key).await {
        Err(error) if error.is_not_found() => return Err(unknown_backup_error(store, &name)),
        read => read?,
    };
    let object = store.name(&key);
    match Manifest::decode(&bytes) {
        Ok(manifest) if manifest.name == name => Ok(manifest),
        Ok(_) => {
            Err(BackupError::Damaged { object, reason: "it belongs to another backup".into() })
        }
        Err(Unreadable::Newer) => Err(BackupError::Newer { object }),
        Err(Unreadable::Damaged(reason)) => Err(BackupError::Damaged { object, reason }),
    }
}

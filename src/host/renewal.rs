//! Reads files of certificates and secrets again when they change, and warns before something expires.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::tls::FileError;
use super::{Clock, blocking};
use quorate_base::Millis;

/// How often the files are read.
const EVERY: Duration = Duration::from_secs(5);
/// How often the same warning is logged.
const WARN_EVERY: Duration = Duration::from_secs(86_400);

/// Something that was read from files and can be replaced while it is in use.
pub trait Renewable: Send + Sync {
    /// Reads the files, and uses their contents if these have changed. Returns what is new, for the log.
    ///
    /// # Errors
    /// A file can't be used. What was read before stays in use.
    fn renew(&self) -> Result<Option<String>, FileError>;

    /// What will soon fail unless somebody does something.
    fn warning(&self, _now: Millis) -> Option<String> {
        None
    }
}

/// An error of the last attempt, and whether it was logged.
type Failed = Option<(FileError, bool)>;

/// Whether to log an error: once, and only when it occurs again, since somebody may be writing the files.
fn is_news(failed: &mut Failed, error: &FileError) -> bool {
    match failed {
        Some((before, told)) if *before == *error => !std::mem::replace(told, true),
        _ => {
            *failed = Some((error.clone(), false));
            false
        }
    }
}

/// Keeps something up to date until the runtime ends.
pub async fn keep_fresh(what: Arc<dyn Renewable>, clock: Clock) {
    let (mut failed, mut warned): (Failed, Option<Instant>) = (None, None);
    loop {
        if warned.is_none_or(|last| last.elapsed() >= WARN_EVERY)
            && let Some(warning) = what.warning(clock())
        {
            tracing::warn!("{warning}");
            warned = Some(Instant::now());
        }
        tokio::time::sleep(EVERY).await;
        let reading = Arc::clone(&what);
        match blocking(move || Ok(reading.renew())).await {
            Ok(Ok(None)) => failed = None,
            Ok(Ok(Some(news))) => {
                tracing::info!("{news}");
                (failed, warned) = (None, None);
            }
            Ok(Err(error)) => {
                if is_news(&mut failed, &error) {
                    tracing::error!("{error}. The previously loaded version stays in use");
                }
            }
            Err(e) => tracing::debug!("cannot read the files of certificates and secrets now: {e}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn an_error_is_logged_once_and_not_while_files_are_being_written() {
        let error = |why: &str| FileError::new(Path::new("a.pem"), why);
        let mut failed = None;
        let logged =
            ["half", "half", "half", "other", "half", "half"].map(|why| is_news(&mut failed, &error(why)));
        assert_eq!(logged, [false, true, false, false, false, true]);
    }
}

//! The error of a copy that has no space left, and the delay that `storage copy free` waives.

use protocol::{record::LocationSettings, time::UnixMillis};

use crate::advice::Cure;

/// The error of a run in which this copy has refused an object for lack of space.
pub fn message(name: &str) -> String {
    format!("{name} is full. {} shows how to make space in it", Cure::FreeCopy(name))
}

/// The time for which a copy keeps pruned objects at present.
pub fn delay_secs(settings: &LocationSettings, now: UnixMillis) -> u64 {
    if settings.has_waiver(now) { 0 } else { settings.delay_secs }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_advice_quotes_the_name() {
        assert!(message("my disk").contains("`nuthatch storage copy free 'my disk'`"));
    }

    #[test]
    fn a_waiver_ends_by_itself_or_when_it_is_withdrawn() {
        let settings = LocationSettings::removable();
        let waived = LocationSettings { waived_until: Some(UnixMillis(1000)), ..settings.clone() };
        assert_eq!(delay_secs(&waived, UnixMillis(999)), 0);
        assert_eq!(delay_secs(&waived, UnixMillis(1000)), settings.delay_secs);
        assert_eq!(LocationSettings { waived_until: None, ..waived }, settings);
    }
}

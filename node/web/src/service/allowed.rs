//! The allow-list of the requests that an unlocked service answers with its admin key.
//!
//! Invariant: any other request never meets that key. It is answered as if the service were locked, so a new route or
//! action has an operator's rights until it is listed here. Nothing may be listed that shows files, kits, the root key
//! or a recovery token, that writes on a machine's or the server's disks, or that deletes a backup without the delay.
//! The exceptions for a household have lists of their own.

use axum::http::Method;

/// The pages that may be read.
const ALLOWED_PAGES: &[&str] = &[
    "/fleet",
    "/fleet/health",
    "/fleet/{client}",
    "/fleet/{client}/settings",
    "/fleet/{client}/holds",
    "/fleet/{client}/lockout",
    "/fleet/{client}/snapshots",
    "/storage",
    "/storage/copy",
    "/storage/free",
    "/orchestrators",
    "/alerts",
    "/alerts/targets",
    "/report",
    "/report.html",
    "/report.csv",
    "/audit",
    "/policies",
    "/policies/history",
    "/policies/edit",
    "/tokens",
];

/// The forms that may be sent.
const ALLOWED_FORMS: &[(&str, AllowedUses)] = &[
    ("/fleet/{client}", AllowedUses::Only("action", MACHINE_ACTIONS)),
    ("/fleet/{client}/settings", AllowedUses::All),
    ("/fleet/{client}/holds", AllowedUses::All),
    // Its handler creates a recovery token only for a household.
    ("/fleet/{client}/lockout", AllowedUses::All),
    ("/fleet/{client}/snapshots", AllowedUses::Only("action", &["pin", "unpin", "forget", "undelete"])),
    // A copy on a disk would write wherever the service can, and start a process.
    ("/storage/copy", AllowedUses::Only("kind", &["bucket"])),
    ("/storage/copy", AllowedUses::Only("action", &["command"])),
    ("/storage/measure", AllowedUses::All),
    ("/storage/update", AllowedUses::All),
    // These prunes end no grace period and empty no trash.
    ("/storage/free", AllowedUses::Only("action", &["measure", "prune", "enable"])),
    ("/alerts/targets", AllowedUses::All),
    ("/alerts/test", AllowedUses::All),
    ("/alerts/remove", AllowedUses::All),
    ("/policies/edit", AllowedUses::All),
    ("/tokens", AllowedUses::All),
    ("/tokens/revoke", AllowedUses::All),
];

/// The pages of the granted folders, which only a household's service has. None of them writes a file.
pub(super) const FILE_PAGES: &[&str] = &[
    "/restore",
    "/restore/search",
    "/restore/additions",
    "/restore/changes",
    "/restore/file",
    "/restore/ticked",
    "/restore/picture",
    "/restore/download",
    "/restore/download/zip",
    "/restore/download/tar",
    "/restore/style.css",
    "/restore/script.js",
];

/// The further pages with forms that a household may use.
const HOUSEHOLD_FORMS: &[&str] = &["/fleet/{client}/restore", "/fleet/{client}/recovery"];

/// A machine encrypts its errors to the key that asks for them. The locked key asks, so that the answer outlasts the lock.
const MACHINE_ACTIONS: &[&str] = &[
    "backup",
    "pause",
    "pause_until",
    "resume",
    "verify",
    "silence",
    "unsilence",
    "tag",
    "untag",
    "rename",
    "revoke",
    "revoke_keys",
];

/// The permitted uses of a form.
enum AllowedUses {
    All,
    /// Those in which this field has one of these values.
    Only(&'static str, &'static [&'static str]),
}

impl AllowedUses {
    /// Whether a form with this body is permitted. For `Only`, the field must be present, with permitted values only.
    fn permits(&self, body: &[u8]) -> bool {
        let Self::Only(field, permitted) = self else { return true };
        let mut values = form_urlencoded::parse(body).filter(|(name, _)| name == field).peekable();
        // Handlers differ in which value of a repeated field they take.
        values.peek().is_some() && values.all(|(_, value)| permitted.contains(&value.as_ref()))
    }
}

/// Whether a path has the form of a route. Like the router, this does not decode the path.
fn is_path_of(route: &str, path: &str) -> bool {
    let segments: Vec<&str> = path.split('/').collect();
    let expected: Vec<&str> = route.split('/').collect();
    let fits = |(segment, expected): (&&str, &&str)| segment == expected || *expected == "{client}";
    segments.len() == expected.len() && segments.iter().zip(&expected).all(fits)
}

/// Whether the request is on the allow-list, so that an unlocked service may answer it with its admin key.
pub(super) fn may_use_admin_key(method: &Method, path: &str, body: &[u8]) -> bool {
    match *method {
        Method::GET | Method::HEAD => ALLOWED_PAGES.iter().any(|route| is_path_of(route, path)),
        Method::POST => ALLOWED_FORMS.iter().any(|(route, uses)| is_path_of(route, path) && uses.permits(body)),
        _ => false,
    }
}

/// Whether the request is one of those that only a household's service may answer with its admin key.
pub(super) fn is_for_household(method: &Method, path: &str) -> bool {
    let has_form = HOUSEHOLD_FORMS.iter().any(|route| is_path_of(route, path));
    match *method {
        Method::GET | Method::HEAD => has_form || FILE_PAGES.contains(&path),
        Method::POST => has_form || path == "/restore/ticked",
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_fleet_route_is_listed_or_withheld_on_purpose() {
        let withheld = [
            "/fleet/{client}/errors",
            "/fleet/{client}/kit",
            "/fleet/{client}/recovery",
            "/fleet/{client}/restore",
            "/storage/sheet",
        ];
        let source = include_str!("../fleet/mod.rs");
        let routes: BTreeSet<&str> = source.split(".route(").skip(1).filter_map(|it| it.split('"').nth(1)).collect();
        let listed: BTreeSet<&str> =
            ALLOWED_PAGES.iter().copied().chain(ALLOWED_FORMS.iter().map(|(route, _)| *route)).collect();
        assert!(listed.is_subset(&routes));
        assert_eq!(routes.difference(&listed).copied().collect::<Vec<_>>(), withheld);
        for path in withheld.map(|route| route.replace("{client}", "a")) {
            for method in [Method::GET, Method::POST] {
                assert!(!may_use_admin_key(&method, &path, b"action=backup"), "{method} {path}");
            }
        }
    }

    #[test]
    fn a_form_needs_a_listed_value_in_each_copy_of_its_field() {
        let allows = |path: &str, body: &str| may_use_admin_key(&Method::POST, path, body.as_bytes());
        assert!(allows("/fleet/a", "tag=a&action=tag"));
        assert!(allows("/storage/copy", "kind=bucket"));
        for body in ["", "action=other", "action=tag&action=other", "action=tag&%61ction=other"] {
            assert!(!allows("/fleet/a", body), "{body}");
        }
        assert!(!allows("/storage/copy", "kind=disk"));
        assert!(!allows("/audit", ""));
        assert!(!may_use_admin_key(&Method::PUT, "/tokens", b""));
    }

    #[test]
    fn nothing_that_shows_files_or_skips_the_delay_is_allowed() {
        for path in FILE_PAGES {
            assert!(!may_use_admin_key(&Method::GET, path, b""), "{path}");
        }
        for (path, body) in [
            ("/fleet/a/snapshots", "action=forget_now"),
            ("/fleet/a", "action=diagnose"),
            ("/storage/free", "action=purge"),
            ("/fleet/a/snapshots/more", "action=pin"),
            ("/storage/copy", "kind=disk&action=add"),
            ("/storage/copy", "kind=bucket&kind=disk"),
            ("/storage/copy", "name=bucket"),
        ] {
            assert!(!may_use_admin_key(&Method::POST, path, body.as_bytes()), "{path} {body}");
        }
    }

    #[test]
    fn a_household_may_read_files_and_send_two_more_forms() {
        for (path, may_get, may_post) in [
            ("/fleet/a/restore", true, true),
            ("/fleet/a/recovery", true, true),
            ("/restore/download", true, false),
            ("/restore/confirm", false, false),
            ("/restore/jobs", false, false),
            ("/fleet/a/kit", false, false),
            ("/storage/sheet", false, false),
            ("/storage/copy", false, false),
        ] {
            let allowed = [Method::GET, Method::POST, Method::PUT].map(|method| is_for_household(&method, path));
            assert_eq!(allowed, [may_get, may_post, false], "{path}");
        }
    }
}

//! The fleet page as a service, over HTTPS and on a phone's screen.

use super::{Demo, chromium::Browser, open_tab, order_a_backup};
use crate::{
    support::{fleet::put, host::reserve_port},
    web::service::serve,
};

pub(super) fn sign_in_on_a_phone(browser: &mut Browser, demo: &Demo) {
    let socket = format!("127.0.0.1:{}", reserve_port());
    let [directory, password] = ["web", "password"].map(|name| demo.work.join(name).to_str().unwrap().to_owned());
    put(password.as_ref(), "correct horse");
    let url = format!("https://{socket}");
    demo.operator(&["web", "init", &url, "--role", "operator", "--dir", &directory, "--password-file", &password]);
    let _service = serve(&directory);

    browser.accept_self_signed_certificates();
    browser.resize(390, 844);
    // An address that is typed without a scheme leads to HTTPS.
    browser.open(&format!("http://{socket}"));
    assert_eq!(browser.evaluate("location.origin"), url);
    browser.fill("[type=password]", "correct horse");
    browser.submit();
    order_a_backup(browser, demo);
    for tab in ["Machines", "Alerts", "Storage", "Policies", "Tokens", "Orchestrators"] {
        open_tab(browser, tab);
        assert_eq!(browser.evaluate("document.title"), format!("{tab} · Nuthatch"));
        assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= 390"), true, "{tab} is too wide");
    }
    browser.follow("button", "Sign out");
    browser.wait_for_text("Sign in to Nuthatch");
}

//! Follows the manual's page on single sign-on, with oauth2-proxy and a real OpenID Connect provider.

use std::{net::TcpStream, process::Command};

use serde_json::json;
use testkit::Process;

use super::{
    chromium::{self, Browser},
    open_tab,
};
use crate::{
    support::{
        agent::eventually,
        fleet::{Fleet, nuthatch, put},
        host::{isolated, reserve_port},
    },
    web::{fleet_page::send, proxy_login::await_audit, service::serve, unlock::UNLOCK},
};

const PAGE: &str = include_str!("../../../../../docs/fleet/sign-in.md");
const ADA: &str = "ada@example.org";
const BOB: &str = "<i>bob</i>@example.org";
const PROXY_BUTTON: &str = "Sign in with OpenID Connect";
const NEIGHBOUR: &str = "https.createServer(
    { cert: fs.readFileSync('fullchain.pem'), key: fs.readFileSync('privkey.pem') },
    (_, reply) => reply.setHeader('content-type', 'text/html').end('<p>Hello'),
).listen(Number(process.argv[1]), '127.0.0.1')";

/// The service, the provider and the proxy.
struct Site {
    url: String,
    /// Another web site on the same host.
    neighbour_url: String,
    service_socket: String,
    _processes: [Process; 4],
}

fn start_listening(command: &mut Command, port: u16) -> Process {
    let process = Process(command.spawn().unwrap());
    eventually(|| TcpStream::connect(("127.0.0.1", port)).is_ok(), |listens| *listens);
    process
}

impl Site {
    /// Runs the page's three blocks, with addresses on loopback. The provider is another site than the page.
    fn start(fleet: &Fleet) -> Self {
        let [proxy_port, provider_port, service_port, neighbour_port] = [(); 4].map(|()| reserve_port());
        let url = format!("https://localhost:{proxy_port}");
        let service_socket = format!("127.0.0.1:{service_port}");
        let page = PAGE
            .replace("https://backup.example.org", &url)
            .replace("https://id.example.org", &format!("http://127.0.0.1:{provider_port}"))
            .replace("\":443\"", &format!("\"127.0.0.1:{proxy_port}\""))
            .replace("127.0.0.1:8600", &service_socket);
        let blocks = page.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap().1);
        let [set_up, configuration, start_proxy] = <[&str; 3]>::try_from(blocks.collect::<Vec<_>>()).unwrap();
        let shell = |script: &str| {
            let mut command = isolated("sh");
            command.args(["-ec", script]).current_dir(fleet.path(""));
            command
        };

        put(&fleet.path("unlock"), UNLOCK);
        let answers = "--home home --dir web --passphrase-file passphrase --unlock-passphrase-file unlock";
        let sudo = format!("sudo() {{ shift; \"$PROGRAM\" \"$@\" {answers} --listen {service_socket}; }}");
        assert!(
            shell(&format!("{sudo}\n{set_up}")).env("PROGRAM", nuthatch().get_program()).status().unwrap().success()
        );
        let (service, _) = serve(&fleet.file("web"));

        let packages = std::env::var_os("NUTHATCH_TEST_NODE_PREFIX").expect("a directory in which npm has installed");
        let mut provider = isolated("node");
        provider.current_dir(packages).args(["--input-type=module", "--eval", include_str!("provider.mjs")]);
        provider.args([provider_port.to_string(), format!("{url}/oauth2/callback")]);
        let provider = start_listening(&mut provider, provider_port);

        let certified = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
        put(&fleet.path("fullchain.pem"), &certified.cert.pem());
        put(&fleet.path("privkey.pem"), &certified.signing_key.serialize_pem());
        put(&fleet.path("oauth2-proxy.cfg"), configuration);
        let proxy = start_listening(&mut shell(start_proxy), proxy_port);

        let mut neighbour = isolated("node");
        neighbour.current_dir(fleet.path("")).args(["--eval", NEIGHBOUR, &neighbour_port.to_string()]);
        let neighbour = start_listening(&mut neighbour, neighbour_port);
        let neighbour_url = format!("https://localhost:{neighbour_port}");
        Self { url, neighbour_url, service_socket, _processes: [neighbour, proxy, provider, service] }
    }
}

/// Goes from the proxy's sign-in page through the provider's forms.
fn sign_in(browser: &mut Browser, name: &str) {
    browser.follow("button", PROXY_BUTTON);
    browser.fill("[name=login]", name);
    browser.fill("[name=password]", "any");
    browser.submit();
    // The provider asks each person for consent once.
    browser.wait_for("location.hostname === 'localhost' || document.querySelector('[value=consent]') !== null");
    if browser.evaluate("location.hostname") != "localhost" {
        browser.follow("button", "Continue");
    }
}

#[track_caller]
fn assert_locked_for(browser: &mut Browser, name: &str) {
    assert_eq!(browser.wait_for("document.querySelector('#person')?.textContent"), name);
    assert_eq!(browser.evaluate("document.querySelector('#lock') === null"), true);
}

fn open_machine(browser: &mut Browser, name: &str) {
    open_tab(browser, "Machines");
    browser.follow("#machines a", name);
}

/// The form waits for the passphrase, and leaves the browser unlocked.
fn rename(browser: &mut Browser, old: &str, new: &str) {
    open_machine(browser, old);
    browser.click("summary", "Manage");
    browser.fill("#rename input", new);
    browser.follow("button", "Rename");
    browser.fill("[name=passphrase]", UNLOCK);
    browser.submit();
    browser.wait_for_text(&format!("Renamed {old} to {new}"));
}

#[test]
#[ignore = "needs Chromium, oauth2-proxy and oidc-provider"]
fn the_manuals_recipe_tells_two_people_apart_in_one_browser() {
    let program = chromium::find().expect("Chromium is on the PATH, or NUTHATCH_TEST_CHROMIUM names it");
    let fleet = Fleet::ready().with_source(&["schedule=manual"]);
    fleet.enroll("desk", &fleet.token(&[])).well();
    let site = Site::start(&fleet);
    let profile = tempfile::tempdir().unwrap();
    let browser = &mut Browser::start(&program, profile.path());
    browser.accept_self_signed_certificates();

    browser.open(&site.url);
    sign_in(browser, ADA);
    assert_locked_for(browser, ADA);
    open_machine(browser, "desk");
    browser.follow("button", "Pause for a day");
    await_audit(&fleet, &format!("web for {ADA}"), "pause");
    rename(browser, "desk", "first");

    // Another port of the host is the same site, so its form has the proxy's cookie, and gets the credential.
    browser.open(&site.neighbour_url);
    let form = format!("<form method=post action={}/fleet/first><input name=name value=forged>", site.url);
    let form = format!("{form}<button name=action value=rename>Forge</button></form>");
    browser.evaluate(&format!("document.body.innerHTML = {}", json!(form)));
    browser.follow("button", "Forge");
    browser.wait_for_text("The request came from another web site");
    browser.open(&site.url);
    // A header of the browser's own does not reach the service.
    let headers = json!({ "authorization": "Basic ZXZlOmd1ZXNz", "x-forwarded-email": "eve@example.org" });
    let fetched =
        browser.evaluate(&format!("fetch('/sessions', {{ headers: {headers} }}).then(reply => reply.text())"));
    assert!(fetched.as_str().is_some_and(|page| page.contains(ADA) && !page.contains("eve@")), "{fetched}");

    // Ada's session at the proxy ends while her page is unlocked. The page notices, and Bob takes the browser over.
    browser.wait_for("document.querySelector('#lock') !== null");
    browser.evaluate("fetch('/oauth2/sign_out').then(update)");
    sign_in(browser, BOB);
    assert_locked_for(browser, BOB);
    rename(browser, "first", "second");
    open_tab(browser, "Audit log");
    for (name, renamed_to) in [(ADA, "to first"), (BOB, "to second")] {
        await_audit(&fleet, &format!("web-admin for {name}"), renamed_to);
        browser.wait_for_text(&format!("web-admin for {name}"));
    }

    browser.follow("button", "Sign out");
    sign_in(browser, BOB);
    assert_locked_for(browser, BOB);
    browser.follow("button", "Sign out");
    sign_in(browser, "eve@other.example");
    browser.wait_for_text("Forbidden");

    let beside_the_proxy = [("host", "localhost"), ("x-forwarded-email", ADA), ("x-forwarded-user", ADA)];
    send(&site.service_socket, "GET /fleet", &beside_the_proxy, "").is(401, &["its proxy"]);
}

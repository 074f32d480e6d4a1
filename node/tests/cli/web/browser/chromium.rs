//! A headless Chromium, driven through the DevTools protocol on a pipe.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Write as _},
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::mpsc::{Receiver, sync_channel},
    time::Duration,
};

use rustix::process::{Pid, Signal, geteuid, kill_process_group};
use serde_json::{Value, json};

use crate::support::agent::polls_every;

/// The longest wait for a reply or for a condition on the page.
const TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The messages that Chromium can send ahead of the test.
const MESSAGES_MAX: usize = 1024;

const FLAGS: &[&str] = &[
    "--headless",
    "--remote-debugging-pipe",
    "--window-size=1280,900",
    "--screen-info={1280x900}",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost",
    // Animations, spare processes and the browser's own interface cost more processor time than the pages do.
    "--force-prefers-reduced-motion",
    "--kiosk",
    "--no-startup-window",
    "--disable-extensions",
    "--disable-component-extensions-with-background-pages",
    "--disable-field-trial-config",
    "--disable-features=InitialWebUI,WebUIReloadButton,WebUIOmniboxPopup,WebUIOmniboxAimPopup,PreloadTopChromeWebUI,\
     SpareRendererForSitePerProcess,RenderDocument,OptimizationHints,Translate",
];

/// The browser that `NUTHATCH_TEST_CHROMIUM` names, or else one on the `PATH`.
pub fn find() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let mut candidates = std::env::split_paths(&path).flat_map(|directory| names.map(|name| directory.join(name)));
    std::env::var_os("NUTHATCH_TEST_CHROMIUM").map(PathBuf::from).or_else(|| candidates.find(|path| path.is_file()))
}

/// A browser with one tab. It ends when it is dropped.
pub struct Browser {
    child: Child,
    messages: Receiver<Value>,
    last_id: u64,
    /// The DevTools session of the tab.
    session: Option<String>,
    log: PathBuf,
}

impl Browser {
    /// Starts the browser with a new profile in `directory`. It saves downloads in `directory/downloads`.
    pub fn start(program: &Path, directory: &Path) -> Self {
        let log = directory.join("chromium.log");
        // Chromium reads commands from descriptor 3 and writes to descriptor 4. The shell moves the pipes there.
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$@" 3<&0 4>&1 </dev/null >&2"#, "sh"]).arg(program).args(FLAGS);
        command.arg(format!("--user-data-dir={}", directory.join("profile").display()));
        // Chromium refuses to start as root with its sandbox.
        if geteuid().is_root() {
            command.arg("--no-sandbox");
        }
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(File::create(&log).unwrap());
        let mut child = command.process_group(0).spawn().unwrap();
        let (sender, messages) = sync_channel(MESSAGES_MAX);
        let frames = BufReader::new(child.stdout.take().unwrap()).split(0).map_while(Result::ok);
        std::thread::spawn(move || {
            frames.filter_map(|frame| serde_json::from_slice(&frame).ok()).try_for_each(|it| sender.send(it))
        });
        let mut browser = Self { child, messages, last_id: 0, session: None, log };
        let downloads = json!({ "behavior": "allow", "downloadPath": directory.join("downloads") });
        browser.call("Browser.setDownloadBehavior", downloads);
        // A full screen has no tabs and no toolbar to draw.
        let window = json!({ "url": "about:blank", "newWindow": true, "windowState": "fullscreen" });
        let tab = browser.call("Target.createTarget", window);
        let attached = browser.call("Target.attachToTarget", json!({ "targetId": tab["targetId"], "flatten": true }));
        browser.session = attached["sessionId"].as_str().map(str::to_owned);
        browser
    }

    /// Sends a command, and returns its result or its error.
    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": params });
        if let Some(session) = &self.session {
            request["sessionId"] = session.as_str().into();
        }
        // A browser that has exited is reported below, with its log.
        let _ = write!(self.child.stdin.as_ref().unwrap(), "{request}\0");
        loop {
            let mut message = self.messages.recv_timeout(TIMEOUT).unwrap_or_else(|error| {
                panic!("no reply to {method}: {error}\n{}", std::fs::read_to_string(&self.log).unwrap())
            });
            if message["id"] == self.last_id {
                return message.get_mut("result").map(Value::take).ok_or(message);
            }
        }
    }

    #[track_caller]
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method} failed: {error}"))
    }

    /// Evaluates a JavaScript expression in the page, and awaits it if it is a promise. The result is null if the
    /// expression throws, or if the tab is between two pages.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let params = json!({ "expression": expression, "returnByValue": true, "awaitPromise": true });
        let result = self.try_call("Runtime.evaluate", params).ok().filter(|it| it.get("exceptionDetails").is_none());
        result.map(|result| result["result"]["value"].clone()).unwrap_or_default()
    }

    /// Waits until the page has loaded and the expression is truthy, and returns its value.
    #[track_caller]
    pub fn wait_for(&mut self, expression: &str) -> Value {
        for () in polls_every(POLL_INTERVAL, TIMEOUT) {
            let value = self.evaluate(&format!("(document.readyState === 'complete' && ({expression})) || null"));
            if !value.is_null() {
                return value;
            }
        }
        panic!("timed out on {expression}\nThe page shows:\n{}", self.text());
    }

    /// Waits until the page shows this text.
    #[track_caller]
    pub fn wait_for_text(&mut self, text: &str) {
        self.wait_for(&format!("document.body.innerText.includes({})", json!(text)));
    }

    /// The visible text of the page.
    pub fn text(&mut self) -> String {
        self.evaluate("document.body.innerText").as_str().unwrap_or_default().to_owned()
    }

    /// Opens an address, as if it had been typed.
    #[track_caller]
    pub fn open(&mut self, url: &str) {
        self.leave_page(|browser| _ = browser.call("Page.navigate", json!({ "url": url })));
    }

    /// Presses the Back button.
    #[track_caller]
    pub fn back(&mut self) {
        let address = self.evaluate("location.href");
        self.evaluate("history.back()");
        self.wait_for(&format!("location.href !== {address}"));
    }

    /// Sets the size of the page, in CSS pixels.
    pub fn resize(&mut self, width: u32, height: u32) {
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// Skips the warning that a person would confirm.
    pub fn accept_self_signed_certificates(&mut self) {
        self.call("Security.setIgnoreCertificateErrors", json!({ "ignore": true }));
    }

    /// Clicks the first visible element that matches the CSS selector and contains the text. It uses the mouse, so
    /// the click misses an element that another one covers.
    #[track_caller]
    pub fn click(&mut self, selector: &str, text: &str) {
        let selector = json!(selector);
        let text = json!(text);
        let center = self.wait_for(&format!(
            "[...document.querySelectorAll({selector})]
                .filter(element => element.checkVisibility() && element.textContent.includes({text}))
                .slice(0, 1)
                .map(element => {{
                    element.scrollIntoView({{ block: 'center', behavior: 'instant' }});
                    const box = element.getClientRects()[0];
                    return [box.x + box.width / 2, box.y + box.height / 2];
                }})[0]"
        ));
        for kind in ["mousePressed", "mouseReleased"] {
            let event = json!({ "type": kind, "x": center[0], "y": center[1], "button": "left", "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Clicks a link or a button, and waits for the page to which it leads.
    #[track_caller]
    pub fn follow(&mut self, selector: &str, text: &str) {
        self.leave_page(|browser| browser.click(selector, text));
    }

    /// Replaces the text of a form field.
    #[track_caller]
    pub fn fill(&mut self, selector: &str, text: &str) {
        let field = format!("document.querySelector({})", json!(selector));
        self.wait_for(&format!("({field}.focus(), {field}.select(), document.activeElement === {field})"));
        self.call("Input.insertText", json!({ "text": text }));
    }

    /// Presses Enter, and waits for the page to which that leads.
    #[track_caller]
    pub fn submit(&mut self) {
        let enter = json!({ "type": "keyDown", "key": "Enter", "text": "\r", "windowsVirtualKeyCode": 13 });
        self.leave_page(|browser| _ = browser.call("Input.dispatchKeyEvent", enter));
    }

    #[track_caller]
    fn leave_page(&mut self, action: impl FnOnce(&mut Self)) {
        self.wait_for("window.isPreviousPage = true");
        action(self);
        self.wait_for("!window.isPreviousPage");
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
    }
}

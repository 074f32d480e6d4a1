//! A visitor who follows every link of a household's page, and presses every button. It knows no list of pages.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::html::{Field, Submission, submissions, tags, text_of};
use crate::web::fleet_page::{Reply, send};

pub const PASSWORD: &str = "purple-otter-backups";
/// The pages that are visited among those that differ only in the values of their query.
const VISITS_PER_SHAPE: usize = 2;
/// The bound on a chain of redirects, or of previews.
const STEPS_MAX: usize = 5;
const ASKS_FOR_PASSWORD: &str = "name=\"passphrase\"";

pub struct Visitor {
    socket: String,
    /// The address of a server that accepts alerts.
    webhook: String,
    cookies: BTreeMap<String, String>,
    /// Makes the names that the visitor types unique.
    typed_count: usize,
}

/// The progress of one pass over the site.
#[derive(Default)]
pub struct Tour {
    queue: VecDeque<String>,
    queued: BTreeMap<String, BTreeSet<String>>,
    /// The address of each page that has forms.
    with_forms: VecDeque<String>,
    sent: BTreeSet<String>,
    /// The label of each button that was pressed.
    pub pressed: BTreeSet<String>,
    errors: Vec<String>,
}

/// The path and the names in the query.
fn shape_of(address: &str) -> String {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let names: BTreeSet<&str> = query.split('&').map(|pair| pair.split('=').next().unwrap()).collect();
    format!("{path} {names:?}")
}

/// The same for forms that differ only in the values that they send.
fn identity_of(form: &Submission) -> String {
    let names: BTreeSet<&str> = form.fields.iter().map(|field| field.name.as_str()).collect();
    let label: String = form.label.chars().filter(|letter| !letter.is_ascii_digit()).collect();
    format!("{} {} {label} {names:?}", form.method, shape_of(&form.action))
}

/// The order in which forms that cannot be undone are sent, after all others.
fn finality(form: &Submission) -> usize {
    match form.action.as_str() {
        "/lock" | "/sessions" => 3,
        _ if form.has_field("confirm") => 2,
        action if action.ends_with("/lockout") && form.method == "POST" => 1,
        _ => 0,
    }
}

impl Tour {
    fn add_link(&mut self, link: &str) {
        let address = link.split('#').next().unwrap();
        let similar = self.queued.entry(shape_of(address)).or_default();
        if address.starts_with('/') && similar.len() < VISITS_PER_SHAPE && similar.insert(address.into()) {
            self.queue.push_back(address.into());
        }
    }

    /// Records an answer's error, or else queues its links.
    fn read(&mut self, request: &str, reply: &Reply) {
        if reply.status >= 400 || reply.body.contains("class=\"notice critical\" role=\"alert\"") {
            let main = reply.body.split_once("<main").map_or(reply.body.as_str(), |(_, main)| main);
            let words: Vec<String> = text_of(main).split_whitespace().take(80).map(str::to_owned).collect();
            self.errors.push(format!("{request}: {} {}", reply.status, words.join(" ")));
        } else if reply.header("content-type").starts_with("text/html") {
            for link in tags(&reply.body).filter(|tag| tag.name == "a").filter_map(|tag| tag.get("href")) {
                self.add_link(&link);
            }
        }
    }
}

impl Visitor {
    pub fn sign_in(socket: &str, webhook: &str) -> Self {
        let mut visitor =
            Self { socket: socket.into(), webhook: webhook.into(), cookies: BTreeMap::new(), typed_count: 0 };
        visitor.request("POST", "/login", &format!("password={PASSWORD}"));
        visitor.request("POST", "/unlock", &format!("passphrase={PASSWORD}"));
        visitor
    }

    fn request(&mut self, method: &str, address: &str, body: &str) -> Reply {
        let origin = format!("http://{}", self.socket);
        let cookies: Vec<String> = self.cookies.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let headers = [("host", &*self.socket), ("origin", &*origin), ("cookie", &*cookies.join("; "))];
        let reply = send(&self.socket, &format!("{method} {}", address.trim_start_matches(&origin)), &headers, body);
        if let Some((name, value)) = reply.header("set-cookie").split(';').next().unwrap().split_once('=') {
            self.cookies.insert(name.into(), value.into());
        }
        reply
    }

    /// Sends a request, types the password if the page asks for it, and follows the redirects.
    fn follow(&mut self, method: &str, address: &str, body: &str) -> Reply {
        let mut reply = self.request(method, address, body);
        for _ in 0..STEPS_MAX {
            reply = match reply.status {
                302 | 303 => self.request("GET", reply.header("location").split('#').next().unwrap(), ""),
                401 => {
                    self.request("POST", "/login", &format!("password={PASSWORD}"));
                    self.request("GET", "/", "")
                }
                403 if reply.body.contains(ASKS_FOR_PASSWORD) => {
                    let forms = submissions(&reply.body, "");
                    let form = forms.into_iter().find(|form| form.has_field("passphrase")).unwrap();
                    let body = self.fill_in(form);
                    self.request("POST", "/unlock", &body)
                }
                _ => break,
            };
        }
        reply
    }

    pub fn get(&mut self, address: &str) -> Reply {
        self.follow("GET", address, "")
    }

    pub fn post(&mut self, address: &str, body: &str) -> Reply {
        self.follow("POST", address, body)
    }

    /// Presses the button of a page whose label starts with these words.
    #[track_caller]
    pub fn press(&mut self, address: &str, label: &str) -> Reply {
        let page = self.get(address);
        let form = submissions(&page.body, address).into_iter().find(|form| form.label.starts_with(label));
        self.submit(
            form.unwrap_or_else(|| panic!("{address} lacks the button {label}: {}", text_of(&page.body))),
            &page,
        )
    }

    fn submit(&mut self, mut form: Submission, page: &Reply) -> Reply {
        if form.has_field("confirm") {
            form.set("confirm", page.between("<h1>", "</h1>"));
        }
        let method = form.method.clone();
        let action = form.action.clone();
        let values = self.fill_in(form);
        if method == "POST" {
            self.post(&action, &values)
        } else {
            self.get(&format!("{}?{values}", action.split(['?', '#']).next().unwrap()))
        }
    }

    /// Types what a person would, and returns the encoded values.
    fn fill_in(&mut self, mut form: Submission) -> String {
        self.typed_count += 1;
        let new_name = format!("new{}", self.typed_count);
        if form.action == "/alerts/targets" {
            form.set("name", &new_name);
            form.set("channel", "webhook");
            form.set("url", &format!("http://{}/alerts", self.webhook));
        }
        // Without a change, a preview has nothing to save.
        if form.label == "Preview changes" {
            for field in form.fields.iter_mut().filter(|field| ["exclude", "set.exclude"].contains(&&*field.name)) {
                field.value += &format!("\n*.{new_name}");
            }
        }
        // A job needs folders. An earlier button may have removed the one that a link names.
        let names_job = |field: &Field| field.name == "job" && !["", "main"].contains(&&*field.value);
        let is_of_job = form.has_field("new") || form.fields.iter().any(names_job);
        for field in form.fields.iter_mut().filter(|field| field.value.is_empty()) {
            field.value = match field.name.as_str() {
                "passphrase" | "password" => PASSWORD.into(),
                "folders" | "set.sources" if is_of_job => "/home".into(),
                "who" if field.is_required => format!("tag:{new_name}"),
                "dir" | "remote" => field.example.clone().unwrap(),
                "path" if field.is_required => "/home".into(),
                "name" | "job" | "tag" if field.is_required => new_name.clone(),
                _ if field.is_required => field.example.clone().unwrap_or(new_name.clone()),
                _ => continue,
            };
        }
        let fields = form.fields.into_iter().map(|field| (field.name, field.value));
        form_urlencoded::Serializer::new(String::new()).extend_pairs(fields.chain(form.button)).finish()
    }

    /// Reads every page in the present state, and then sends every form that is still offered. Fails if a request ends
    /// in an error. Only the last tour locks machines and this browser out.
    #[track_caller]
    pub fn tour(&mut self, is_last: bool) -> Tour {
        let mut tour = Tour::default();
        tour.add_link("/");
        let mut final_forms = BTreeSet::new();
        loop {
            if let Some(address) = tour.queue.pop_front() {
                let page = self.get(&address);
                tour.read(&address, &page);
                let forms = submissions(&page.body, &address);
                for form in forms.iter().filter(|form| finality(form) > 0 && is_last) {
                    if final_forms.iter().all(|(_, identity, _)| *identity != identity_of(form)) {
                        final_forms.insert((finality(form), identity_of(form), address.clone()));
                    }
                }
                if forms.iter().any(|form| finality(form) == 0) {
                    tour.with_forms.push_back(address);
                }
            } else if let Some(address) = tour.with_forms.pop_front() {
                // The links of each answer are read first, because the next form may forget what they lead to.
                if self.send_next_form(&mut tour, &address, |form| finality(form) == 0) {
                    tour.with_forms.push_front(address);
                }
            } else {
                break;
            }
        }
        for (_, identity, address) in final_forms {
            self.send_next_form(&mut tour, &address, |form| identity_of(form) == identity);
        }
        assert!(tour.errors.is_empty(), "{:#?}", tour.errors);
        tour
    }

    /// Sends a new form of a page, and returns whether there was one. It loads the page again, because a button can
    /// withdraw the others.
    fn send_next_form(&mut self, tour: &mut Tour, address: &str, is_wanted: impl Fn(&Submission) -> bool) -> bool {
        let mut page = self.get(address);
        let Some(mut form) = next_form(tour, &page, address, &is_wanted) else { return false };
        // The answer may be a preview, whose own button follows.
        for _ in 0..STEPS_MAX {
            let request = format!("{:?} on {address}", form.label);
            let action = form.action.clone();
            page = self.submit(form, &page);
            tour.read(&request, &page);
            let continues = |next: &Submission| next.action == action && finality(next) == 0;
            let Some(next) = next_form(tour, &page, &action, &continues) else { break };
            form = next;
        }
        true
    }
}

/// Finds a form that this tour has not sent, and counts it as sent.
fn next_form(
    tour: &mut Tour,
    page: &Reply,
    address: &str,
    is_wanted: &impl Fn(&Submission) -> bool,
) -> Option<Submission> {
    // Adding a bucket needs a second storage server, so `web::forms` presses that button.
    let adds_bucket = |form: &Submission| form.action == "/storage/copy" && form.button.is_none();
    let mut forms = submissions(&page.body, address).into_iter().filter(|form| is_wanted(form) && !adds_bucket(form));
    let form = forms.find(|form| tour.sent.insert(identity_of(form)))?;
    tour.pressed.insert(form.label.clone());
    Some(form)
}

//! Counts of the requests to a storage, by kind of object and method.

use std::collections::BTreeMap;

const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
/// The directories of a repository, each with the kind of its objects. The first that a path contains counts.
const KINDS: [(&str, &str); 8] = [
    ("/pack", "pack"),
    // This is where restic keeps its packs.
    ("/data/", "pack"),
    ("/index", "index"),
    ("/client", "commit"),
    ("/pruned", "prune record"),
    ("/deleted", "deletion record"),
    ("/cluster", "ledger backup"),
    ("/nuthatch", "marker"),
];

/// The number of requests for each kind of object and method. A page of a listing has the method `LIST`, and
/// the read of one byte with which a backup confirms an upload has `PROBE`.
#[derive(Debug, Clone, Default)]
pub struct Requests(BTreeMap<(&'static str, &'static str), u64>);

impl Requests {
    /// Counts the request that these bytes begin, if any. An HTTP/1.1 client sends a request only after the answer to
    /// the previous one, so each begins a piece.
    pub fn count(&mut self, piece: &[u8]) {
        let mut words = piece.splitn(3, |byte| *byte == b' ');
        let first = words.next().unwrap_or_default();
        let Some(method) = METHODS.into_iter().find(|method| method.as_bytes() == first) else { return };
        let Some(target) = words.next().filter(|target| target.starts_with(b"/")) else { return };

        let target = String::from_utf8_lossy(target).replace("%2F", "/");
        let method = if target.contains("list-type=") { "LIST" } else { method };
        let method = if method == "GET" && is_probe(piece) { "PROBE" } else { method };
        let kind = KINDS.into_iter().find(|(directory, _)| target.contains(directory));
        *self.0.entry((kind.map_or("other", |(_, kind)| kind), method)).or_default() += 1;
    }

    /// The number of all requests.
    pub fn total(&self) -> u64 {
        self.0.values().sum()
    }

    /// The number of uploads and listings, which providers price above reads.
    pub fn uploads_and_listings(&self) -> u64 {
        let counts = self.0.iter().filter(|((_, method), _)| ["PUT", "POST", "LIST"].contains(method));
        counts.map(|(_, count)| count).sum()
    }

    /// The number of GET requests for one kind of object.
    pub fn downloads(&self, kind: &'static str) -> u64 {
        self.0.get(&(kind, "GET")).copied().unwrap_or_default()
    }

    /// The counts in one line, each divided by `divisor`.
    pub fn breakdown(&self, divisor: usize) -> String {
        let decimals = usize::from(divisor > 1);
        let counts = self.0.iter().map(|((kind, method), count)| {
            let share = *count as f64 / divisor as f64;
            format!("{kind} {method} {share:.decimals$}")
        });
        counts.collect::<Vec<_>>().join(", ")
    }
}

/// Whether a request asks for an object's last byte and the position after it.
fn is_probe(request: &[u8]) -> bool {
    let text = String::from_utf8_lossy(request);
    let range = text.lines().find_map(|line| line.strip_prefix("range: bytes=")?.split_once('-'));
    range.is_some_and(|(first, last)| first.parse::<u64>().is_ok_and(|first| last.parse() == Ok(first + 1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_counted_by_kind_and_method_and_bodies_are_not() {
        let mut requests = Requests::default();
        for piece in [
            "GET /bench/repository/domain/01/pack/02 HTTP/1.1\r\n",
            "GET /bench/repository/domain/01/pack/03 HTTP/1.1\r\n",
            "PUT /bench/repository/client/04/snapshot/05 HTTP/1.1\r\n",
            "GET on with the body",
            "GET /bench?list-type=2&prefix=repository%2Fclient%2F HTTP/1.1\r\n",
            "HEAD /bench HTTP/1.1\r\n",
        ] {
            requests.count(piece.as_bytes());
        }
        assert_eq!(requests.total(), 5);
        assert_eq!(requests.uploads_and_listings(), 2);
        assert_eq!(requests.breakdown(1), "commit LIST 1, commit PUT 1, other HEAD 1, pack GET 2");
        assert!(requests.breakdown(4).ends_with("pack GET 0.5"));

        requests.count(b"GET /pack/02 HTTP/1.1\r\nrange: bytes=99-100\r\n");
        requests.count(b"GET /pack/02 HTTP/1.1\r\nrange: bytes=16-100\r\n");
        assert_eq!(requests.downloads("pack"), 3);
    }
}

//! Nobody gets a body or a cookie that the origin gave to another visitor and did not permit sharing.

use super::{Edge, Message, Origin, pair, reply};
use duramen::testing::until;
use duramen::testing::{Chance, SEED_VARIABLE, seed};
use std::sync::{Arc, Mutex};

const LONG_AGO: &str = "date: Mon, 01 Jan 2001 00:00:00 GMT\r\n";

#[test]
fn what_is_for_one_client_is_not_given_to_another() {
    for headers in [
        "cache-control: Private, max-age=600\r\n",
        "cache-control: no-store\r\netag: \"two\"\r\n",
        "set-cookie: session=1\r\netag: \"two\"\r\n",
        "set-cookie: session=1\r\ncache-control: max-age=600, stale-if-error=600\r\n",
        "set-cookie: session=1\r\ncache-control: max-age=600, immutable\r\n",
        "cache-control: no-cache\r\netag: \"two\"\r\n",
        "cache-control: public, no-cache\r\netag: \"two\"\r\n",
        "etag: \"two\"\r\n",
        "last-modified: Sat, 01 Jan 2000 00:00:00 GMT\r\n",
        "cache-control: max-age=600\r\nvary: cookie\r\n",
        "cache-control: max-age=600\r\ndate: Mon, 01 Jan 2001 00:00:00 GMT\r\n",
    ] {
        let origin = Origin::start(headers);
        let edge = Edge::alone(&origin);
        for (name, body) in [("alice", "1"), ("bob", "2")] {
            let lines = format!("cookie: a\r\ncookie: {name}\r\ncache-control: max-stale\r\n");
            assert_eq!(edge.ask("GET", "/", &lines).body, body, "{headers}");
        }
    }
}

#[test]
fn a_cookie_goes_only_to_the_visitor_whose_request_brought_it() {
    for (policy, sources) in [
        ("no-cache", ["miss", "revalidated", "miss", "revalidated"]),
        ("public, no-cache", ["miss", "revalidated", "revalidated", "revalidated"]),
        ("public, max-age=600", ["miss", "hit", "hit", "hit"]),
    ] {
        let origin = Origin::answering(move |request, _| {
            let cookie = request.header("x-login").map(|name| format!("set-cookie: {name}\r\n"));
            let headers = format!("cache-control: {policy}\r\netag: \"one\"\r\n");
            let headers = headers + cookie.as_deref().unwrap_or_default();
            match request.header("if-none-match") {
                Some(_) => reply(304, &headers, ""),
                None => reply(200, &headers, "page"),
            }
        });
        let edge = Edge::alone(&origin);
        let logs_in = usize::from(policy.contains("no-cache"));
        for (step, source) in sources.into_iter().enumerate() {
            let answer = edge.ask("GET", "/", if step == logs_in { "x-login: a\r\n" } else { "" });
            assert_eq!(answer.header("set-cookie").is_some(), step == logs_in, "{policy} {step}");
            assert_eq!((answer.header("x-cache").unwrap(), answer.body), pair(source, "page"));
        }
    }
}

#[test]
fn no_stale_copy_is_given_after_the_origin_refused() {
    for (status, request) in [(403, ""), (404, ""), (200, ""), (403, "range: bytes=0-0\r\n")] {
        let origin = Origin::answering(move |_, number| match number {
            1 => reply(200, "cache-control: max-age=0, stale-while-revalidate=600\r\n", "old"),
            _ => reply(status, "cache-control: no-store\r\n", "new"),
        });
        let edge = Edge::alone(&origin);
        assert_eq!(edge.get("/"), pair("miss", "old"));
        until("the origin's word arrives", || edge.ask("GET", "/", request).body == "new");
        assert_eq!(edge.get("/"), pair("miss", "new"), "{status} {request}");
    }
}

#[test]
fn a_request_whose_answer_is_not_stored_leaves_the_stored_one() {
    for (status, lines) in [
        (200, "cache-control: no-store\r\n"),
        (200, "authorization: a\r\n"),
        (400, ""),
        (429, ""),
        (431, ""),
    ] {
        let origin = Origin::answering(move |_, number| match number {
            1 => reply(200, "cache-control: max-age=600\r\n", "old"),
            _ => reply(status, "cache-control: max-age=600\r\n", "new"),
        });
        let edge = Edge::alone(&origin);
        assert_eq!(edge.get("/"), pair("miss", "old"));
        assert_eq!(edge.ask("GET", "/", &format!("pragma: no-cache\r\n{lines}")).body, "new");
        assert_eq!(edge.get("/"), pair("hit", "old"), "{status} {lines}");
    }
}

const PAGES: usize = 200;
const REQUESTS_PER_PAGE: usize = 8;
const VISITORS: [&str; 7] = [
    "",
    "cookie: id=alice\r\n",
    "cookie: theme=dark\r\ncookie: id=bob\r\n",
    "cookie: theme=dark\r\ncookie: id=carol\r\n",
    "authorization: bearer dave\r\n",
    "authorization: bearer erin\r\ncookie: id=erin\r\n",
    "x-forwarded-host: other.example\r\n",
];
const WISHES: [&str; 8] = [
    "cache-control: max-stale\r\n",
    "cache-control: Max-Stale=999999999\r\n",
    "cache-control: no-cache\r\n",
    "cache-control: no-store\r\n",
    "cache-control: max-age=0\r\n",
    "cache-control: min-fresh=5, only-if-cached\r\n",
    "pragma: no-cache\r\n",
    "connection: cookie, authorization\r\n",
];
/// Each with its chance in percent. No time lies between 0 and what the test can take.
const DIRECTIVES: [(&str, u64); 13] = [
    ("public", 25),
    ("private", 8),
    ("no-store", 8),
    ("no-cache", 20),
    ("max-age=6000", 40),
    ("max-age=0", 20),
    ("s-maxage=6000", 10),
    ("s-maxage=0", 15),
    ("immutable", 20),
    ("must-revalidate", 10),
    ("proxy-revalidate", 10),
    ("stale-while-revalidate=6000", 25),
    ("stale-if-error=6000", 25),
];
const VARY: [&[&str]; 5] =
    [&["cookie"], &["authorization"], &["accept", "cookie"], &["accept", "*"], &["accept"]];

/// How the origin answers for one URL, and what it has answered.
#[derive(Debug, Default)]
struct Page {
    directives: Vec<&'static str>,
    vary: &'static [&'static str],
    has_tag: bool,
    has_last_modified: bool,
    /// The origin confirms a tag only to the visitor who got it.
    is_personal: bool,
    given: Vec<Given>,
}

/// One answer of the origin. The body and the tag of a 200 are its index.
#[derive(Debug)]
struct Given {
    request: Message,
    status: u16,
    /// The tag that a 304 confirms; none if it confirms a date.
    confirms: Option<usize>,
    sets_cookie: bool,
    is_old: bool,
}

fn percent(chance: &mut Chance, percent: u64) -> bool {
    chance.below(100) < percent
}

fn one_of<T: Copy>(chance: &mut Chance, all: &[T]) -> T {
    all[chance.below(all.len() as u64) as usize]
}

fn agree(a: &Message, b: &Message, names: &[&str]) -> bool {
    names.iter().all(|name| *name != "*" && a.header(name) == b.header(name))
}

impl Page {
    fn random(chance: &mut Chance) -> Self {
        let directives = DIRECTIVES.into_iter().filter(|(_, share)| percent(chance, *share));
        let directives = directives.map(|(directive, _)| directive).collect();
        Self {
            directives,
            vary: if chance.coin() { one_of(chance, &VARY) } else { &[] },
            has_tag: percent(chance, 60),
            has_last_modified: percent(chance, 40),
            is_personal: chance.coin(),
            given: Vec::new(),
        }
    }

    /// The request's `X-Step` seeds the choices, and is the value of a cookie.
    fn answer(&mut self, request: &Message) -> String {
        let step = request.header("x-step").unwrap();
        let chance = &mut Chance::new(step.parse().unwrap());
        let tag = request.header("if-none-match").map(|tag| tag.trim_matches('"').parse().unwrap());
        let is_valid = tag.map_or(request.header("if-modified-since").is_some(), |tag: usize| {
            !self.is_personal
                || agree(&self.given[tag].request, request, &["cookie", "authorization"])
        });
        let status = match chance.below(10) {
            0 => 403,
            1 => 503,
            3.. if is_valid => 304,
            _ => 200,
        };
        let sets_cookie = percent(chance, 20);
        let is_old = percent(chance, 10);
        let mut headers = String::from(if is_old { LONG_AGO } else { "" });
        if sets_cookie {
            headers += &format!("set-cookie: {step}\r\n");
        }
        if status == 200 || status == 304 && chance.coin() {
            headers.extend(self.directives.iter().map(|one| format!("cache-control: {one}\r\n")));
            headers.extend(self.vary.iter().map(|name| format!("vary: {name}\r\n")));
        } else if chance.coin() {
            // As from a layer that compresses.
            headers += "vary: accept-encoding\r\n";
        }
        let body = if status == 200 { self.given.len().to_string() } else { String::new() };
        if status == 200 && self.has_tag {
            headers += &format!("etag: \"{body}\"\r\n");
        }
        if status == 200 && self.has_last_modified {
            headers += "last-modified: Sat, 01 Jan 2000 00:00:00 GMT\r\n";
        }
        let request = request.clone();
        self.given.push(Given { request, status, confirms: tag, sets_cookie, is_old });
        reply(status, &headers, &body)
    }

    fn says(&self, directives: &[&str]) -> bool {
        directives.iter().any(|directive| self.directives.contains(directive))
    }

    fn may_store(&self, given: &Given) -> bool {
        let has_login = given.request.header("authorization").is_some();
        !self.says(&["private", "no-store"])
            && given.request.header("cache-control").as_deref() != Some("no-store")
            && (!given.sets_cookie || self.says(&["public"]))
            && (!has_login
                || self.says(&["public", "s-maxage=6000", "s-maxage=0", "must-revalidate"]))
    }

    fn has_lifetime(&self) -> bool {
        self.says(&["s-maxage=6000"]) || self.says(&["max-age=6000"]) && !self.says(&["s-maxage=0"])
    }

    /// Whether an answer was made for nobody in particular, or is declared shared. Only then can `Last-Modified` stand
    /// for it, and only then may it be given stale.
    fn is_shared(&self, given: &Given) -> bool {
        let is_anonymous = |name| given.request.header(name).is_none() || self.vary.contains(&name);
        ["cookie", "authorization"].into_iter().all(is_anonymous)
            || self.says(&["public"])
            || self.has_lifetime()
    }

    /// Whether an answer permits giving its body without asking the origin.
    fn may_reuse(&self, given: &Given) -> bool {
        let is_fresh = self.has_lifetime()
            || self.has_last_modified && !self.says(&["max-age=0"]) && self.is_shared(given);
        let may_be_stale = self.says(&["stale-while-revalidate=6000", "stale-if-error=6000"])
            && !self.says(&["must-revalidate", "proxy-revalidate"])
            && self.is_shared(given);
        let is_forbidden = given.is_old || self.says(&["no-cache"]);
        self.may_store(given) && !is_forbidden && (is_fresh || may_be_stale)
    }

    /// Whether the answers from index `since` on permit giving this body to a request.
    fn permits(&self, body: usize, request: &Message, since: usize) -> bool {
        let first = &self.given[body];
        let is_for_it = |given: &Given| agree(&given.request, request, &["x-step"]);
        let confirms = |given: &Given| {
            let by_date = || self.given[body..].iter().any(|given| self.is_shared(given));
            given.status == 304 && given.confirms.map_or_else(by_date, |tag| tag == body)
        };
        let later = self.given.iter().enumerate().skip(since.max(body));
        let mut about_it = later.filter(|(index, given)| *index == body || confirms(given));
        is_for_it(first)
            || self.may_store(first)
                && agree(&first.request, request, self.vary)
                && name_of(&first.request) == name_of(request)
                && about_it.any(|(_, given)| is_for_it(given) || self.may_reuse(given))
    }
}

fn name_of(request: &Message) -> String {
    request.header("x-forwarded-host").unwrap_or("edge".into())
}

#[test]
fn random_visitors_get_only_what_the_origin_permits() {
    let seed = seed();
    println!("{SEED_VARIABLE}={seed} repeats this run");
    let chance = &mut Chance::new(seed);
    let pages: Arc<Vec<_>> =
        Arc::new((0..PAGES).map(|_| Mutex::new(Page::random(chance))).collect());
    let of_origin = Arc::clone(&pages);
    let origin = Origin::answering(move |request, _| {
        let number: usize = request.head.split([' ', '/']).nth(2).unwrap().parse().unwrap();
        of_origin[number].lock().unwrap().answer(request)
    });
    let edge = Edge::alone(&origin);
    let mut shared = 0;
    for (number, page) in pages.iter().enumerate() {
        // Three visitors, each with the index of the origin's last 403 that reached them.
        let mut visitors = [(); 3].map(|()| (one_of(chance, &VISITORS), 0));
        for _ in 0..REQUESTS_PER_PAGE {
            let (visitor, refused) = &mut visitors[chance.below(3) as usize];
            let wish = if percent(chance, 40) { one_of(chance, &WISHES) } else { "" };
            let step = chance.next_u64().to_string();
            let lines = format!("{visitor}{wish}x-step: {step}\r\n");
            let answer = edge.ask("GET", &format!("/{number}"), &lines);
            // With these headers hidden from the origin, the request is that of a stranger.
            let is_hidden = wish.starts_with("connection") && !visitor.starts_with("x-");
            let head = if is_hidden { format!("x-step: {step}") } else { lines };
            let request = Message { head, body: String::new() };
            let page = page.lock().unwrap();
            let report = || format!("{request:?}\ngot {answer:?}\nfrom {page:#?}");
            assert!(answer.header("set-cookie").is_none_or(|own| own == step), "{}", report());
            let own = page.given.iter().position(|own| agree(&own.request, &request, &["x-step"]));
            match answer.status() {
                "200" => {
                    let body = answer.body.parse().unwrap();
                    let since = if is_hidden { 0 } else { *refused };
                    assert!(page.permits(body, &request, since), "{}", report());
                    let first = &page.given[body].request;
                    shared += usize::from(!agree(first, &request, &["cookie", "authorization"]));
                }
                "403" if !is_hidden => *refused = own.unwrap(),
                status => assert!(["403", "502", "503"].contains(&status), "{}", report()),
            }
        }
    }
    assert!(shared > 10, "only {shared} bodies were shared, which shows little");
}

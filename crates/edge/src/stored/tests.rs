//! Tests of when a response may be cached and reused.

use super::*;
use crate::variants::{CachedResponseVariants, RESPONSES_MAX, VARIANTS_MAX};
use http::Request;
use std::time::UNIX_EPOCH;

const MODIFIED: &str = "last-modified: Tue, 01 Dec 2026 00:00:00 GMT";

/// Returns the time `seconds` after Fri, 15 Jan 2027 08:00:00 GMT.
fn at(seconds: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_secs(1_800_000_000 + seconds)
}

fn headers(lines: &[&str]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in lines.iter().map(|line| line.split_once(": ").unwrap()) {
        headers.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
    }
    headers
}

fn asked(lines: &[&str]) -> CacheableHttpRequest {
    let (mut head, ()) = Request::get("/a").body(()).unwrap().into_parts();
    head.headers = headers(lines);
    CacheableHttpRequest::new(head)
}

fn answer(lines: &[&str]) -> response::Parts {
    let (mut reply, ()) = Response::new(()).into_parts();
    reply.headers = headers(lines);
    reply
}

fn admit(request: &[&str], lines: &[&str]) -> Option<CachedResponse> {
    CachedResponse::admit(&asked(request), &answer(lines), at(0), at(0))
}

#[test]
fn an_answer_is_fresh_for_its_time_and_then_given_only_with_permission() {
    let policy = "cache-control: max-age=60, stale-if-error=30";
    let stored = admit(&[], &[policy, "age: 10"]).unwrap();
    let permits = |reuse, now| stored.permits(&asked(&[]), reuse, at(now));
    assert!(permits(CacheReuseReason::Fresh, 49) && !permits(CacheReuseReason::Fresh, 50));
    assert!(permits(CacheReuseReason::IfError, 79) && !permits(CacheReuseReason::IfError, 80));
    assert!(!permits(CacheReuseReason::WhileRevalidating, 50));
    for forbids in ["no-cache", "must-revalidate", "proxy-revalidate"] {
        let strict = admit(&[], &[policy, "etag: 1", &format!("cache-control: {forbids}")]);
        assert!(
            !strict.unwrap().permits(&asked(&[]), CacheReuseReason::IfError, at(0)),
            "{forbids}"
        );
    }
    let lasting = admit(&[], &["cache-control: max-age=18446744073709551615, stale-if-error=1"]);
    assert!(!lasting.unwrap().permits(
        &asked(&[]),
        CacheReuseReason::IfError,
        at(0) + RETENTION_MAX
    ));
}

#[test]
fn what_may_be_personal_is_never_given_stale() {
    let policy = "cache-control: s-maxage=0, stale-if-error=600, stale-while-revalidate=600";
    for visitor in ["authorization: alice", "cookie: alice"] {
        assert!(admit(&[visitor], &[policy]).is_none());
        let personal = admit(&[visitor], &[policy, "etag: 1"]).unwrap();
        let public = admit(&[visitor], &[policy, "cache-control: public"]).unwrap();
        for reuse in [CacheReuseReason::IfError, CacheReuseReason::WhileRevalidating] {
            assert!(!personal.permits(&asked(&[]), reuse, at(1)), "{visitor} {reuse:?}");
            assert!(public.permits(&asked(&[]), reuse, at(1)), "{visitor} {reuse:?}");
        }
    }
}

#[test]
fn a_request_can_only_restrict_what_the_origin_permits() {
    let stored = admit(&[], &["cache-control: max-age=60"]).unwrap();
    for (line, now, is_given) in [
        ("cache-control: max-stale", 60, false),
        ("cache-control: no-cache", 0, false),
        ("pragma: no-cache", 0, false),
        ("cache-control: max-age=10", 10, true),
        ("cache-control: max-age=10", 11, false),
        ("cache-control: min-fresh=10", 50, true),
        ("cache-control: min-fresh=10", 51, false),
    ] {
        assert_eq!(
            stored.permits(&asked(&[line]), CacheReuseReason::Fresh, at(now)),
            is_given,
            "{line}"
        );
    }
}

#[test]
fn the_age_counts_from_the_date() {
    for (lines, age) in [
        (&["date: Fri, 15 Jan 2027 07:10:02 GMT"][..], 3000),
        (&["date: Fri, 15 Jan 2027 07:59:52 GMT", "age: 20, 5"], 22),
        (&["date: Fri, 15 Jan 2027 09:00:00 GMT"], 2),
        (&["date: yesterday", "age: -1"], 2),
    ] {
        assert_eq!(initial_age(&headers(lines), at(0), at(2)).as_secs(), age, "{lines:?}");
    }
}

#[test]
fn what_is_private_or_could_never_be_given_again_is_not_kept() {
    let cookie = &["cookie: a"][..];
    let login = &["authorization: a"][..];
    for (request, lines, is_kept) in [
        (&[][..], &["cache-control: max-age=1"][..], true),
        (&[], &["etag: 1"], true),
        (&[], &["cache-control: no-cache", MODIFIED], true),
        (&[], &["content-type: text/event-stream"], false),
        (&[], &["cache-control: no-cache"], false),
        (&[], &["cache-control: immutable"], false),
        (&[], &["etag: 1", "vary: accept, *"], false),
        (&[], &["etag: 1", "vary: cookie, é"], false),
        (&[], &["etag: 1", "set-cookie: a=b"], false),
        (&[], &["cache-control: max-age=1, immutable", "set-cookie: a=b"], false),
        (&[], &["cache-control: public, max-age=1", "set-cookie: a=b"], true),
        (&[], &["cache-control: private, max-age=1"], false),
        (&["cache-control: no-store"], &["cache-control: max-age=1"], false),
        (cookie, &[MODIFIED], false),
        (cookie, &[MODIFIED, "vary: Cookie"], true),
        (cookie, &[MODIFIED, "cache-control: public"], true),
        (cookie, &["cache-control: max-age=1"], true),
        (login, &["cache-control: max-age=1, max-age=2"], false),
        (login, &["cache-control: s-maxage=1"], true),
    ] {
        let stored = admit(request, lines);
        assert_eq!(stored.is_some(), is_kept, "{request:?} {lines:?}");
        assert!(stored.is_none_or(|stored| !stored.headers.contains_key(SET_COOKIE)));
    }
}

#[test]
fn a_confirmation_changes_headers_but_not_the_body() {
    let kept = ["etag: 1", "link: 1", "link: 2", "content-encoding: gzip"];
    let changed = ["age: 9", "date: Fri, 15 Jan 2027 07:00:00 GMT", "vary: cookie"];
    let old = admit(&[], &[&kept[..], &changed[..]].concat()).unwrap().with_body("body".into(), 0);
    let mut new = answer(&["cache-control: max-age=60", "content-encoding: br", "vary: accept"]);
    assert_eq!(old.expand_not_modified(&mut new), "body");
    let added = ["cache-control: max-age=60", "vary: accept", "vary: cookie"];
    assert_eq!(new.headers, headers(&[&kept[..], &added[..]].concat()));
    let new = CachedResponse::admit(&asked(&[]), &new, at(100), at(100)).unwrap();
    assert_eq!((new.age(at(101)).as_secs(), new.fresh_for(at(101)).as_secs()), (1, 59));
}

#[test]
fn each_variant_has_one_answer_and_their_number_is_limited() {
    let add = |variants: &mut CachedResponseVariants, request: &[&str]| {
        let new = admit(request, &["cache-control: max-age=60", "vary: accept-language, cookie"]);
        *variants = variants.with_replacement(&asked(request), new).evict_to_fit(u64::MAX, at(0));
        assert!(variants.find(&asked(request)).is_some());
        variants.all().count()
    };
    let mut variants = CachedResponseVariants::default();
    assert_eq!(add(&mut variants, &["cookie: a", "cookie: b"]), 1);
    assert_eq!(add(&mut variants, &["cookie: a", "cookie: c"]), 2);
    assert_eq!(add(&mut variants, &["cookie: a", "cookie: b"]), 2);
    assert!(variants.find(&asked(&["cookie: a"])).is_none());
    for number in 0..2 * VARIANTS_MAX {
        add(&mut variants, &["x-forwarded-host: other", &format!("cookie: {number}")]);
    }
    assert_eq!(variants.all().count(), 2 + VARIANTS_MAX, "each name has its own limit");
    for number in 0..RESPONSES_MAX {
        add(&mut variants, &[&format!("x-forwarded-host: {number}")]);
    }
    assert_eq!(variants.all().count(), RESPONSES_MAX);
}

#[test]
fn the_bytes_of_a_url_are_limited_and_answers_with_hits_stay() {
    let add = |variants: CachedResponseVariants, host: &str, hits, bytes_max, now| {
        let request = asked(&[&format!("x-forwarded-host: {host}")]);
        let new =
            CachedResponse::admit(&request, &answer(&["cache-control: max-age=60"]), now, now);
        let new = new.map(|new| new.with_body(vec![0; 100_000].into(), hits));
        variants.with_replacement(&request, new).evict_to_fit(bytes_max, now)
    };
    let hosts =
        |all: &CachedResponseVariants| all.all().map(|one| one.name().host()).collect::<Vec<_>>();
    let mut variants = CachedResponseVariants::default();
    for (host, hits) in [("liked", 5), ("a", 0), ("b", 0), ("c", 0)] {
        variants = add(variants, host, hits, 350_000, at(0));
    }
    assert_eq!(hosts(&variants), ["c", "b", "liked"]);
    variants = add(variants, "d", 0, 1, at(0));
    assert_eq!(hosts(&variants), ["liked"], "one stays, however large");
    assert_eq!(hosts(&add(variants, "e", 0, 1, at(60))), ["e"], "but not once it has expired");
}

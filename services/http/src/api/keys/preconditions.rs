//! Revisions as entity tags, and the headers `If-Match` and `If-None-Match` (RFC 9110, section 13).
//!
//! A tag that is no revision gets 400 instead of 412, because a client would take that for a lost race, and try
//! forever.

use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue};
use bytes::Bytes;
use drachma_client::{Condition, Key, KeyCondition};
use drachma_protocol::model::{Revision, RevisionCondition};

use crate::problem::Problem;

pub(super) fn etag(revision: Revision) -> HeaderValue {
    HeaderValue::from_maybe_shared(Bytes::from(format!("\"{revision}\""))).expect("digits in quotes")
}

/// The content of one header.
enum Tags {
    /// `*`
    Any,
    Revisions(Vec<Revision>),
}

impl Tags {
    /// `None` if the request lacks the header.
    fn parse(headers: &HeaderMap, name: &HeaderName) -> Result<Option<Tags>, &'static str> {
        if !headers.contains_key(name) {
            return Ok(None);
        }
        let items = headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b','));
        let items: Vec<&[u8]> = items.map(<[u8]>::trim_ascii).filter(|item| !item.is_empty()).collect();
        let expected = "expected `*`, or a revision in quotes, as in the header ETag: \"1799415847123456000\"";
        let revision = |item: &&[u8]| {
            let strong = item.strip_prefix(b"W/");
            if strong.is_some() && name == IF_MATCH {
                return Err("a weak ETag never matches; send it without `W/`");
            }
            let digits = strong.unwrap_or(item).strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\""));
            digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()).ok_or(expected)
        };
        match &items[..] {
            [] => Err(expected),
            [b"*"] => Ok(Some(Tags::Any)),
            _ => Ok(Some(Tags::Revisions(items.iter().map(revision).collect::<Result<_, _>>()?))),
        }
    }

    fn contains(&self, revision: Revision) -> bool {
        match self {
            Tags::Any => true,
            Tags::Revisions(revisions) => revisions.contains(&revision),
        }
    }
}

pub(super) struct Preconditions {
    if_match: Option<Tags>,
    if_none_match: Option<Tags>,
}

impl Preconditions {
    pub(super) fn parse(headers: &HeaderMap) -> Result<Preconditions, Problem> {
        Ok(Preconditions {
            if_match: Tags::parse(headers, &IF_MATCH).map_err(|cause| Problem::invalid("If-Match", cause))?,
            if_none_match: Tags::parse(headers, &IF_NONE_MATCH)
                .map_err(|cause| Problem::invalid("If-None-Match", cause))?,
        })
    }

    /// The header that a write's condition comes from, if it has one.
    pub(super) fn header(&self) -> Option<&'static str> {
        self.if_match.as_ref().map(|_| "If-Match").or(self.if_none_match.as_ref().map(|_| "If-None-Match"))
    }

    /// Whether a read of this revision passes `If-Match`.
    pub(super) fn allows(&self, revision: Revision) -> bool {
        self.if_match.as_ref().is_none_or(|tags| tags.contains(revision))
    }

    /// Whether the reader has this revision already.
    pub(super) fn is_cached(&self, revision: Revision) -> bool {
        self.if_none_match.as_ref().is_some_and(|tags| tags.contains(revision))
    }

    /// The condition of a write. The cluster has none for one of several revisions, or for any revision but one.
    pub(super) fn condition(&self, key: &Key) -> Result<Option<Condition>, Problem> {
        let without_value = || KeyCondition { key: key.clone(), value: None };
        match (&self.if_match, &self.if_none_match) {
            (None, None) => Ok(None),
            (Some(Tags::Any), None) => Ok(Some(Condition::IsNot(without_value()))),
            (Some(Tags::Revisions(revisions)), None) => match revisions[..] {
                [revision] => Ok(Some(Condition::Revision(RevisionCondition { key: key.clone(), revision }))),
                _ => Err(Problem::invalid("If-Match", "a write takes one revision, not a list")),
            },
            (None, Some(Tags::Any)) => Ok(Some(Condition::Is(without_value()))),
            (None, Some(Tags::Revisions(_))) => Err(Problem::invalid("If-None-Match", "a write takes only `*` here")),
            (Some(_), Some(_)) => {
                Err(Problem::invalid("If-None-Match", "a write has either If-Match or If-None-Match"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: HeaderName, lines: &[&'static str]) -> Option<Preconditions> {
        let headers = lines.iter().map(|line| (name.clone(), HeaderValue::from_static(line))).collect();
        Preconditions::parse(&headers).ok()
    }

    #[test]
    fn a_read_takes_lists_and_only_if_none_match_takes_weak_tags() {
        let cached = parse(IF_NONE_MATCH, &[r#" "5" ,, W/"6""#, r#""7""#]).unwrap();
        assert_eq!([4, 5, 6, 7].map(|number| cached.is_cached(Revision(number))), [false, true, true, true]);
        let required = parse(IF_MATCH, &[r#""5", "6""#]).unwrap();
        assert_eq!([4, 6].map(|number| required.allows(Revision(number))), [false, true]);
        assert!(required.condition(&Key::new("k").unwrap()).is_err());
        let malformed = ["", ",", "5", "\"", r#""""#, r#""5"#, r#""05""#, r#""0""#, r#""*""#, r#"*, "5""#, r#"W/"5""#];
        for text in malformed {
            assert!(parse(IF_MATCH, &[text]).is_none(), "{text}");
        }
    }
}

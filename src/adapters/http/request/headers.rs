//! Finds headers by comparing names one by one, since clients send few. `HeaderMap::get` would hash the name each time. That
//! takes longer than ten comparisons, and a request needs about six headers.

use axum::http::{HeaderMap, HeaderName, HeaderValue};

/// The first header with this name.
pub(crate) fn find_header<'a>(
    headers: &'a HeaderMap,
    name: &HeaderName,
) -> Option<&'a HeaderValue> {
    headers.iter().find(|(other, _)| *other == name).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::header;

    #[test]
    fn find_header_matches_header_map_lookup() {
        let mut headers = HeaderMap::new();
        let custom = HeaderName::from_static("x-custom");
        for (name, value) in
            [(&header::HOST, "a"), (&custom, "b"), (&header::HOST, "c"), (&custom, "d")]
        {
            headers.append(name, HeaderValue::from_static(value));
        }
        for name in [&header::HOST, &custom, &header::EXPECT] {
            assert_eq!(find_header(&headers, name), headers.get(name), "{name}");
        }
    }
}

//! Tests of the real S3 client against a local server that rejects requests.

use std::{
    io::{BufRead as _, BufReader, ErrorKind, Write as _},
    net::TcpListener,
    thread,
};

use crate::{
    Access, Bucket, Refusal,
    credentials::{Credentials, Setting},
};

const PRESENT: &str = "<Contents><Key>p/present</Key><Size>1</Size>\
    <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>";

/// A bucket that answers `requests` requests. It refuses each with 403 and this code, except for
/// listings if `lists` is set. Its only object is `p/present`.
fn bucket(code: &'static str, lists: bool, requests: usize) -> Bucket {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = vec![
        Setting::new("aws_endpoint_url", &format!("http://{}", server.local_addr().unwrap())),
        Setting::new("aws_access_key_id", "i"),
        Setting::new("aws_secret_access_key", "s"),
    ];
    thread::spawn(move || {
        for mut socket in server.incoming().take(requests).map(Result::unwrap) {
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let request = Vec::from_iter(lines.take_while(|it| !it.is_empty())).remove(0);
            let (status, body) = if lists && request.contains("list-type=2") {
                let objects = if request.contains("missing") { "" } else { PRESENT };
                ("200 OK", format!("<ListBucketResult>{objects}</ListBucketResult>"))
            } else if request.starts_with("HEAD") {
                ("403 Forbidden", String::new())
            } else {
                ("403 Forbidden", format!("<Error><Code>{code}</Code></Error>"))
            };
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            write!(socket, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").unwrap();
        }
    });
    let credentials = Credentials { origin: String::new(), settings };
    Bucket::open(&"s3://b/p".parse().unwrap(), &credentials).unwrap()
}

#[test]
fn the_listing_decides_whether_a_denied_object_exists() {
    let read = |bucket: &Bucket, name| {
        let (objects, key) = (bucket.objects(), bucket.key(name));
        [objects.size(&key).unwrap_err(), objects.get(&key, None).unwrap_err()]
    };
    let listed = bucket("AccessDenied", true, 8);
    assert_eq!(read(&listed, "missing").map(|it| it.kind()), [ErrorKind::NotFound; 2]);
    for (bucket, name) in [(listed, "present"), (bucket("AccessDenied", false, 4), "missing")] {
        let [size, get] = read(&bucket, name);
        assert_eq!((size.kind(), Refusal::of(&get)), (ErrorKind::Other, Some(Refusal::Denied)));
    }
}

#[test]
fn a_denial_proves_that_a_key_is_disabled_only_if_its_successor_works() {
    let (denied, working) = (|code| bucket(code, false, 1), || bucket("", true, 1));
    assert_eq!(working().access(None), Access::Accepted);
    assert_eq!(denied("InvalidAccessKeyId").access(None), Access::Rejected);
    assert!(matches!(denied("SlowDown").access(Some(&working())), Access::Failed(_)));
    for code in ["AccessDenied", "SignatureDoesNotMatch"] {
        assert_eq!(denied(code).access(Some(&working())), Access::Rejected);
        assert!(matches!(denied(code).access(Some(&denied(code))), Access::Unknown(_)));
        assert!(matches!(denied(code).access(None), Access::Unknown(_)));
    }
}

//! Tests of the real S3 client against a local server that rejects requests.

use std::{
    io::{BufRead as _, BufReader, ErrorKind, Write as _},
    net::TcpListener,
    thread,
};

use crate::{
    Access, Bucket, Refusal, StoreError,
    credentials::{Credentials, Setting},
};

const PRESENT: &str = "<Contents><Key>p/present</Key><Size>1</Size>\
    <LastModified>2020-01-01T00:00:00Z</LastModified></Contents>";

/// A bucket that answers `requests` requests. It refuses each with 403 and this code, except for
/// listings if `lists` is set. Its only object is `p/present`.
fn bucket(code: &'static str, lists: bool, requests: usize) -> Bucket {
    open(&serve("403 Forbidden", code, lists, requests), &[])
}

/// The bucket `b`, with valid keys unless `changes` replaces them.
fn open(endpoint: &str, changes: &[(&str, &str)]) -> Bucket {
    let valid = [
        ("aws_endpoint_url", endpoint),
        ("aws_access_key_id", "i"),
        ("aws_secret_access_key", "s"),
    ];
    let settings = valid.iter().chain(changes).map(|(name, value)| Setting::new(name, value));
    let credentials = Credentials { origin: String::new(), settings: settings.collect() };
    Bucket::open(&"s3://b/p".parse().unwrap(), &credentials).unwrap()
}

/// Starts the server of [`bucket`] with any status for its refusals, and returns its endpoint.
fn serve(status: &'static str, code: &'static str, lists: bool, requests: usize) -> String {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", server.local_addr().unwrap());
    thread::spawn(move || {
        for mut socket in server.incoming().take(requests).map(Result::unwrap) {
            let lines = BufReader::new(&socket).lines().map(Result::unwrap);
            let request = Vec::from_iter(lines.take_while(|it| !it.is_empty())).remove(0);
            let (status, body) = if lists && request.contains("list-type=2") {
                let objects = if request.contains("missing") { "" } else { PRESENT };
                ("200 OK", format!("<ListBucketResult>{objects}</ListBucketResult>"))
            } else if request.starts_with("HEAD") {
                (status, String::new())
            } else {
                (status, format!("<Error><Code>{code}</Code></Error>"))
            };
            let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
            write!(socket, "HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").unwrap();
        }
    });
    endpoint
}

#[test]
fn a_mistyped_bucket_is_neither_an_outage_nor_a_missing_object() {
    let answering = |status, code| open(&serve(status, code, false, 1), &[]);
    let get = |code| answering("404 Not Found", code).objects().get("p/k", None).unwrap_err();
    for error in [
        answering("404 Not Found", "NoSuchBucket").list().unwrap_err(),
        answering("404 Not Found", "").list().unwrap_err(),
        answering("400 Bad Request", "InvalidBucketName").list().unwrap_err(),
        get("NoSuchBucket"),
    ] {
        assert!(!StoreError::is_transient(&error) && error.kind() == ErrorKind::Other, "{error:?}");
        assert!(error.to_string().contains("bucket `b`"), "{error}");
    }
    assert_eq!(get("NoSuchKey").kind(), ErrorKind::NotFound);
}

#[test]
fn a_control_character_in_a_credential_is_no_outage() {
    for name in ["aws_access_key_id", "aws_session_token", "aws_region"] {
        for value in ["hid\rden", "hid\nden", "hid\u{1b}den"] {
            let error = open(&serve("", "", true, 0), &[(name, value)]).list().unwrap_err();
            assert!(!StoreError::is_transient(&error), "{name}: {error}");
            assert!(!error.to_string().contains("hid"), "{error}");
        }
    }
}

#[test]
fn the_line_ends_of_a_sourced_file_are_not_part_of_its_variables() {
    let endpoint = serve("", "", true, 1);
    let all = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ACCESS_KEY_ID", "i"),
        ("AWS_SECRET_ACCESS_KEY", "s"),
    ];
    let variables = all.iter().map(|(name, value)| (name.into(), format!("{value}\r").into()));
    let url = "s3://b/p".parse().unwrap();
    let credentials = Credentials::load(&url, &disk::RealDisk, None, &variables.collect()).unwrap();
    assert!(credentials.settings.iter().all(|it| !it.value.contains('\r')));
    assert_eq!(Bucket::open(&url, &credentials).unwrap().access(None), Access::Accepted);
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

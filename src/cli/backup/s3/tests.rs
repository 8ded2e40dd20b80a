//! Replies that a real server doesn't give on demand. tests/clients/clouds.py checks the rules of the providers.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::mpsc::{Receiver, sync_channel};

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::Object;
use super::credentials::Source;
use super::settings::locate;
use super::transport::{SILENCE, watch};
use super::upload::PART_BYTES;
use super::variables::Variables;

fn object(path: &str, endpoint: &str) -> Result<Object, String> {
    Object::new(path, &|name| match name {
        "AWS_ACCESS_KEY_ID" | "AWS_SECRET_ACCESS_KEY" | "AWS_SESSION_TOKEN" => Some("hush".into()),
        "AWS_ENDPOINT_URL" => Some(endpoint.into()),
        "AWS_MAX_ATTEMPTS" => Some("3".into()),
        _ => None,
    })
}

/// `head` is a status, and perhaps headers. The body ends with the connection.
fn reply(head: &str, body: &str) -> String {
    format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}")
}

fn error(status: &str, code: &str) -> String {
    reply(
        status,
        &format!("<Error><Code>{code}</Code><Message>hush</Message></Error>"),
    )
}

/// An object at a server that gives these replies, and the heads of the requests that it gets.
fn served(replies: Vec<String>) -> (Object, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let (note, requests) = sync_channel(replies.len());
    std::thread::spawn(move || {
        for reply in replies {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let mut head = String::new();
            while stream.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
            io::copy(&mut stream.by_ref().take(length.unwrap_or(0)), &mut io::sink()).unwrap();
            note.send(head).unwrap();
            stream.get_mut().write_all(reply.as_bytes()).unwrap();
        }
    });
    (object("bucket/a", &endpoint).unwrap(), requests)
}

/// The replies to the creation of an upload and to two parts.
fn two_parts() -> Vec<String> {
    let part = reply("200 OK\r\netag: e", "");
    vec![
        reply("200 OK", "<Result><UploadId>u7</UploadId></Result>"),
        part.clone(),
        part,
    ]
}

#[test]
fn wrong_urls_are_refused_and_not_repeated() {
    for path in [
        "",
        "/a",
        "../a",
        "key:hush@bucket/a",
        "bucket/a/../b",
        "bucket//a",
        "bucket/a\nb",
    ] {
        let why = object(path, "http://127.0.0.1:0").err().expect(path);
        assert!(
            why.contains("s3://BUCKET/PREFIX") && !why.contains("hush"),
            "{why}"
        );
    }
    assert!(object("bucket", "localhost:0").is_err_and(|why| why.contains("AWS_ENDPOINT_URL")));
}

#[test]
fn a_bucket_is_in_the_host_name_only_where_certificates_cover_it() {
    let url = |name| locate(name, "eu-west-1", None);
    assert_eq!(url("a-b"), "https://a-b.s3.eu-west-1.amazonaws.com");
    assert_eq!(url("a.b"), "https://s3.eu-west-1.amazonaws.com/a.b");
    assert_eq!(
        locate("a", "cn-north-1", None),
        "https://a.s3.cn-north-1.amazonaws.com.cn"
    );
}

#[test]
fn an_endpoint_may_have_a_path_and_loses_what_is_not_signed() {
    for (given, used) in [
        ("HTTP://Host:80/", "http://host"),
        (
            " https://ann:hush@host:9000/base/?a#b\n",
            "https://host:9000/base",
        ),
        ("http://[::1]:9000", "http://[::1]:9000"),
    ] {
        let endpoint = Variables(&|_| Some(given.into())).endpoint(&["A"]);
        assert_eq!(endpoint, Ok(Some(used.into())));
    }
}

/// Only chooses: nothing here can send a request.
#[test]
fn no_variable_but_its_switch_chooses_a_metadata_service() {
    let variables = [
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", " "),
        ("AWS_ROLE_ARN", "role"),
        ("AWS_EC2_METADATA_DISABLED", "0"),
        ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "http://127.0.0.1:0"),
        ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/role"),
        ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "http://127.0.0.1:0"),
        ("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE", "token"),
    ];
    for subset in 0..1 << variables.len() {
        let variable = |name: &str| {
            let at = variables.iter().position(|(known, _)| *known == name)?;
            (subset >> at & 1 == 1).then(|| variables[at].1.to_owned())
        };
        let chosen = Source::choose(Variables(&variable), "region");
        assert!(chosen.is_err_and(|why| why.contains("Set ")), "{subset:b}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_attempt_ends_by_silence_and_not_by_its_length() {
    let (progress, begun) = (Notify::new(), Instant::now());
    let slow = async {
        for _ in 0..100 {
            sleep(SILENCE / 2).await;
            progress.notify_one();
        }
        std::future::pending::<()>().await;
    };
    assert!(watch(slow, &progress, SILENCE).await.is_err());
    assert_eq!(begun.elapsed(), SILENCE * 51);
}

#[test]
fn a_listing_leaves_out_names_that_are_no_paths() {
    let entry = |key| {
        format!(
            "<Contents><Key>{key}</Key><Size>0</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
        )
    };
    let folder = |name| format!("<CommonPrefixes><Prefix>{name}</Prefix></CommonPrefixes>");
    let objects = ["a/b c/", "a/b c/&#9;", "a/b c/R&amp;D"].map(entry).concat();
    let folders = ["a/b c//", "a/b c/../", "a/b c/d/"].map(folder).concat();
    let page = format!("<Page><Prefix>a/b c/</Prefix>{objects}{folders}</Page>");
    let (object, requests) = served(vec![reply("200 OK", &page)]);
    assert_eq!(
        object.join("b c").list().unwrap(),
        ["R&D".into(), "d".into()].into()
    );
    assert!(requests.recv().unwrap().contains("prefix=a%2Fb%20c%2F"));
}

#[test]
fn a_refusal_is_explained_at_once_and_without_secrets() {
    for (status, code, advice) in [
        ("403 No", "AccessDenied", "AWS_ACCESS_KEY_ID"),
        ("404 No", "NoSuchBucket", "Create the bucket"),
        ("403 No", "InvalidObjectState", "is archived"),
        ("507 No", "XMinioStorageFull", "Free space"),
        ("400 No", "XMinioAdminBucketQuotaExceeded", "quota"),
        ("400 No", "KMS.DisabledException", "encrypts"),
        (
            "301 No\r\nx-amz-bucket-region: r2",
            "PermanentRedirect",
            "AWS_REGION=r2",
        ),
    ] {
        let (object, requests) = served(vec![error(status, code)]);
        let why = object.put(b"x".into()).unwrap_err().to_string();
        assert!(
            why.contains(code) && why.contains(advice) && !why.contains("hush"),
            "{why}"
        );
        let head = requests.recv().unwrap();
        assert!(
            head.contains("x-amz-security-token: hush")
                && head.contains("content-md5: ndTkYSaMgDT1yFZOFVxnpg==")
        );
    }
}

#[test]
fn only_one_request_waits_for_a_server_that_keeps_failing() {
    let (object, requests) = served(vec![error("503 No", "SlowDown"); 3]);
    for name in ["b", "c"] {
        assert!(
            object
                .join(name)
                .delete()
                .is_err_and(|e| e.to_string().contains("SlowDown"))
        );
    }
    assert_eq!(requests.try_iter().count(), 3);
}

#[test]
fn a_download_goes_on_where_it_broke_unless_the_object_has_changed() {
    for (head, goes_on) in [
        (
            "206 OK\r\netag: e\r\ncontent-length: 1\r\ncontent-range: bytes 1-1/2",
            true,
        ),
        (
            "206 OK\r\netag: other\r\ncontent-length: 1\r\ncontent-range: bytes 1-1/2",
            false,
        ),
        (
            "200 OK\r\netag: e\r\ncontent-length: 1\r\ncontent-range: bytes 1-1/2",
            true,
        ),
        ("200 OK\r\netag: e\r\ncontent-length: 1", false),
    ] {
        let whole = "200 OK\r\netag: e\r\ncontent-length: 2";
        let (object, requests) = served(vec![reply(whole, ""), reply(whole, "a"), reply(head, "b")]);
        let (mut download, mut bytes) = (object.find().unwrap().download(2), [0; 2]);
        assert_eq!(download.read_at(&mut bytes, 0).unwrap(), 1);
        assert_eq!(download.read_at(&mut bytes[1..], 1).is_ok(), goes_on);
        assert_eq!(&bytes == b"ab", goes_on);
        assert!(requests.try_iter().last().unwrap().contains("bytes=1-1"));
    }
}

#[test]
fn an_upload_that_fails_behind_status_200_is_aborted() {
    let failures = vec![error("200 OK", "InternalError"); 3];
    let (object, requests) = served([two_parts(), failures, vec![reply("204 OK", "")]].concat());
    let mut upload = object.upload();
    upload.write(&vec![0; PART_BYTES + 1]).unwrap();
    assert!(
        upload
            .finish()
            .is_err_and(|e| e.to_string().contains("InternalError"))
    );
    object.cancel().abort_uploads().unwrap();
    let last = requests.try_iter().last().unwrap();
    assert!(
        last.starts_with("DELETE") && last.contains("uploadId=u7"),
        "{last}"
    );
}

#[test]
fn an_upload_whose_last_reply_is_lost_succeeds_if_the_object_is_there() {
    for bytes in [PART_BYTES + 1, 1] {
        let found = reply(&format!("200 OK\r\ncontent-length: {bytes}"), "");
        let rest = vec![String::new(), error("404 No", "NoSuchUpload"), found];
        let (object, _requests) = served([two_parts(), rest].concat());
        let mut upload = object.upload();
        upload.write(&vec![0; PART_BYTES + 1]).unwrap();
        assert_eq!(upload.finish().is_ok(), bytes > 1);
    }
}

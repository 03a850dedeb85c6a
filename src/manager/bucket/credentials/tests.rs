//! Tests with credentials in the formats that the cloud providers' tools write.

use disk::sim::SimDisk;

use super::*;

const KEYS: &str = "aws_access_key_id=i aws_secret_access_key=a/b#=";
const PROFILES: &str = "[default]\naws_access_key_id=d\n[backup]\naws_access_key_id=b\n";

/// Loads the file `/f`, or the environment alone if the text is empty.
#[expect(clippy::unwrap_in_result, reason = "the result is that of loading alone")]
fn load(text: &str, url: &str, environment: &[(&str, &str)]) -> Result<String, String> {
    let disk = SimDisk::new();
    disk.create_dir_all("/home/.aws".as_ref()).unwrap();
    let config = "[default]\nregion=d\n[profile backup]\nregion=b\noutput=json\n";
    for (path, text) in
        [("/f", text), ("/home/.aws/credentials", PROFILES), ("/home/.aws/config", config)]
    {
        disk::replace(&disk, path.as_ref(), text.as_bytes()).unwrap();
    }
    let variables = environment.iter().map(|(name, value)| (name.into(), value.into())).collect();
    let file = (!text.is_empty()).then_some(Path::new("/f"));
    let loaded = Credentials::load(&url.parse()?, &disk, file, &variables);
    let settings = loaded.map_err(|error| error.to_string())?.settings;
    Ok(settings.iter().map(|it| format!("{}={}", it.name, it.value)).collect::<Vec<_>>().join(" "))
}

#[test]
fn files_of_shells_of_systemd_and_of_the_aws_tools_are_read() {
    for text in [
        "AWS_ACCESS_KEY_ID=i\nAWS_SECRET_ACCESS_KEY=a/b#=\nAWS_CREDENTIAL_EXPIRATION=2027-01-01T00:00:00+00:00",
        "\u{feff}# ours\r\nexport AWS_ACCESS_KEY_ID=i\r\nexport AWS_SECRET_ACCESS_KEY=\"a/b#=\" # new\r\n",
        "$Env:AWS_ACCESS_KEY_ID=\"i\"\nSET AWS_SECRET_ACCESS_KEY=a/b#=",
        "[other]\nsso_session = x\n[default]\naws_access_key_id = i\n aws_secret_access_key = a/b#=  # new\noutput = json\ncli_pager =\ns3 =\n  multipart_chunksize = 16MB\n",
        r#"{"Version": 1, "AccessKeyId": "i", "SecretAccessKey": "a/b#="}"#,
        r#"{"AccessKey": {"UserName": "u", "AccessKeyId": "i", "SecretAccessKey": "a/b#="}}"#,
        "\u{feff}Access key ID,Secret access key\r\ni,a/b#=\r\n",
    ] {
        assert_eq!(load(text, "s3://b", &[]).as_deref(), Ok(KEYS), "{text}");
    }
    assert_eq!(load("{}", "gs://b", &[]).unwrap(), "google_service_account_key={}");
}

#[test]
fn a_file_that_cannot_be_followed_is_refused_without_showing_a_value() {
    for (text, reason) in [
        ("\nsecret", "line 2 is not NAME=VALUE"),
        ("export AWS_ACCESS_KEY_ID=i AWS_SECRET_ACCESS_KEY=secret", "line 1 assigns several"),
        ("[default]\ncredential_process = secret", "line 2 sets `credential_process`"),
        ("[default]\nsso_session = secret", "export-credentials"),
        ("{\n\"secret\"", "not valid JSON"),
        ("[backup]\naws_access_key_id=secret", "AWS_PROFILE to one of: backup"),
    ] {
        let error = load(text, "s3://b", &[]).unwrap_err();
        assert!(error.contains(reason) && !error.contains("secret"), "{error}");
    }
}

#[test]
fn a_store_with_a_section_gets_nothing_of_any_other() {
    let text = "a=1\n[s3://b/x]\nb=2\n[s3://b]\nc=3\n";
    for (url, expected) in [("s3://c", "a=1"), ("s3://b/x/y", "b=2"), ("s3://b/z", "c=3")] {
        assert_eq!(load(text, url, &[]).unwrap(), expected);
    }
}

#[test]
fn a_profile_is_selected_in_the_file_or_the_environment() {
    let (backup, home) = (("AWS_PROFILE", "backup"), ("HOME", "/home"));
    let shared = "AWS_PROFILE=backup\nAWS_SHARED_CREDENTIALS_FILE=/home/.aws/credentials\nAWS_CONFIG_FILE=/home/.aws/config\nregion=own";
    for (text, environment, expected) in [
        (PROFILES, &[][..], "aws_access_key_id=d"),
        (PROFILES, &[backup], "aws_access_key_id=b"),
        (
            &format!("AWS_PROFILE=backup\n{PROFILES}"),
            &[("AWS_PROFILE", "x")],
            "aws_access_key_id=b",
        ),
        (&format!("[s3://b]\nAWS_PROFILE=backup\n{PROFILES}"), &[], "aws_access_key_id=b"),
        (shared, &[], "region=b aws_access_key_id=b region=own"),
        ("", &[backup, home], "region=b aws_access_key_id=b"),
        ("", &[home], ""),
        ("", &[backup, home, ("AWS_ACCESS_KEY_ID", "e")], "aws_access_key_id=e"),
        // The profile of an operator's shell is not meant for a file that has none.
        ("[default]\naws_access_key_id=d", &[backup, home], "aws_access_key_id=d"),
    ] {
        assert_eq!(load(text, "s3://b", environment).as_deref(), Ok(expected), "{text}");
    }
    for text in [PROFILES, ""] {
        let error = load(text, "s3://b", &[("AWS_PROFILE", "bakup"), home]).unwrap_err();
        assert!(
            error.contains("no profile \"bakup\"") && error.contains("backup, default"),
            "{error}"
        );
    }
}

#[test]
fn only_a_profile_gets_its_missing_address_from_elsewhere() {
    let (config, region) = (("AWS_CONFIG_FILE", "/home/.aws/config"), ("AWS_REGION", "e"));
    for (text, environment, expected) in [
        (PROFILES, [config, ("AWS_PROFILE", "backup")], "aws_access_key_id=b region=b"),
        (PROFILES, [config, ("AWS_SESSION_TOKEN", "t")], "aws_access_key_id=d region=d"),
        (PROFILES, [config, region], "aws_access_key_id=d aws_region=e"),
        ("[default]\nregion=own", [config, region], "region=own"),
        ("AWS_ACCESS_KEY_ID=i", [config, region], "aws_access_key_id=i"),
    ] {
        assert_eq!(load(text, "s3://b", &environment).as_deref(), Ok(expected), "{text}");
    }
}

#[test]
fn the_proxy_for_the_scheme_of_the_endpoint_is_used() {
    let proxies = "HTTP_PROXY=plain\nhttps_proxy=tls\nALL_PROXY=all\nNO_PROXY=a, b\n";
    assert_eq!(load(proxies, "gs://b", &[]).unwrap(), "proxy_url=tls proxy_excludes=a, b");
    let plain = load(&format!("{proxies}AWS_ENDPOINT_URL=http://s"), "s3://b", &[]).unwrap();
    assert!(plain.starts_with("proxy_url=plain proxy_excludes"), "{plain}");
    assert_eq!(load("ALL_PROXY=all", "s3://b", &[]).unwrap(), "proxy_url=all");
}

#[test]
fn the_forms_of_the_azure_tools_are_read() {
    let keys = "azure_storage_account_name=a azure_storage_account_key=k==";
    let string =
        "DefaultEndpointsProtocol=https;AccountName=a;AccountKey=k==;EndpointSuffix=example";
    let with_endpoint = format!("{keys} azure_storage_endpoint=https://a.blob.example");
    for (text, expected) in [
        ("AZURE_STORAGE_ACCOUNT=a\nAZURE_STORAGE_KEY=k==\nAZURE_SUBSCRIPTION_ID=s\nregion=r", keys),
        ("[core]\noutput = json\n[storage]\naccount = a\nkey = k==", keys),
        (string, &with_endpoint),
        (&format!("export AZURE_STORAGE_CONNECTION_STRING=\"{string}\""), &with_endpoint),
        (
            "BlobEndpoint=https://a.example/;SharedAccessSignature=sv=1&sig=s",
            "azure_storage_account_name=a azure_storage_sas_token=sv=1&sig=s azure_storage_endpoint=https://a.example/",
        ),
    ] {
        assert_eq!(load(text, "az://b", &[]).as_deref(), Ok(expected), "{text}");
    }
}

/// Selects from the file `/d/f`, which has a CA bundle and a service account next to it.
fn select(text: &str, stores: &[&str]) -> Selection {
    let disk = SimDisk::new();
    disk.create_dir_all("/d".as_ref()).unwrap();
    let account = "{\n\"private_key\": \"a #b\\n\"\n}";
    for (path, text) in [("/d/f", text), ("/d/ca.pem", "ca"), ("/d/account.json", account)] {
        disk::replace(&disk, path.as_ref(), text.as_bytes()).unwrap();
    }
    let stores: Vec<StoreUrl> = stores.iter().map(|it| it.parse().unwrap()).collect();
    Selection::load(&stores, &disk, "/d/f".as_ref(), &Variables::default()).unwrap()
}

#[test]
fn a_selection_has_one_profile_and_names_the_others() {
    let text = format!("# old key\nAWS_PROFILE=backup\n{PROFILES}[s3://c]\naws_access_key_id=c\n");
    let selection = select(&text, &["s3://b"]);
    assert_eq!(selection.text(&BTreeMap::new()), "AWS_ACCESS_KEY_ID=b\n");
    assert_eq!(selection.used, ["[backup]"]);
    assert_eq!(selection.unused, ["[default]", "[s3://c]"]);
    let shares = |text| selection.shares_keys(&select(text, &["s3://x"]), &SimDisk::new());
    assert!(shares("export AWS_ACCESS_KEY_ID=b\nregion=other") && !shares(PROFILES));
}

#[test]
fn the_text_of_a_selection_gives_each_store_the_same_settings() {
    let text = "AWS_ACCESS_KEY_ID='a #b'\nAWS_SECRET_ACCESS_KEY=\"'c' \"\nHTTPS_PROXY=p\n\
        [s3://b/x]\nAWS_ACCESS_KEY_ID=x\nAWS_CREDENTIAL_EXPIRATION=2027-01-01\n\
        [az://b]\nBlobEndpoint=https://a.example/;SharedAccessSignature=sv=1&sig=s\n";
    let stores = ["s3://b", "s3://b/x", "az://b"];
    let written = select(text, &stores).text(&BTreeMap::new());
    for url in stores {
        assert_eq!(load(&written, url, &[]).unwrap(), load(text, url, &[]).unwrap());
    }
    assert!(select(&written, &stores).is_whole_file());
}

#[test]
fn a_service_account_is_included_and_a_ca_bundle_is_moved() {
    let text = "GOOGLE_APPLICATION_CREDENTIALS=/d/account.json\nGOOGLE_CA_BUNDLE=/gone/ca.pem";
    let (selection, bundle) = (select(text, &["gs://b"]), Path::new("/d/ca.pem"));
    assert_eq!(selection.files(), std::collections::BTreeSet::from([bundle]));
    let written = selection.text(&BTreeMap::from([(bundle, PathBuf::from("/etc/x"))]));
    assert_eq!(
        load(&written, "gs://b", &[]).unwrap(),
        r#"google_service_account_key={"private_key":"a \u0023b\n"} google_ca_bundle=/etc/x"#
    );
}

#[test]
fn an_expiry_is_found_and_reaches_the_hosts() {
    let at = || Some(Expiry::At("2027-01-01T10:00Z".to_owned()));
    for (text, url, expected) in [
        ("AWS_SESSION_TOKEN=t\nAWS_CREDENTIAL_EXPIRATION=2027-01-01T10:00Z", "s3://b", at()),
        (r#"{"AccessKeyId": "i", "Expiration": "2027-01-01T10:00Z"}"#, "s3://b", at()),
        ("AZURE_STORAGE_SAS_TOKEN=?se=2027-01-01T10%3A00Z&sig=s", "az://b", at()),
        ("AWS_SESSION_TOKEN=t\nexpiration=secret", "s3://b", Some(Expiry::Unknown)),
        ("[default]\nregion=r\n[other]\naws_session_token=t", "s3://b", None),
    ] {
        let written = select(text, &[url]).text(&BTreeMap::new());
        assert_eq!(select(&written, &[url]).expiry(), expected.as_ref(), "{text}");
    }
}

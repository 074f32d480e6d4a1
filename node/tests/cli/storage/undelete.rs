//! `storage undelete` against the S3 that the variables of `.ci/rgw start` name.

use std::env::var;

use hyper::Method;
use serde_json::json;

use crate::{
    storage::trash::{back_up_and_delete, open_store},
    support::fleet::{Fleet, nuthatch, put, run},
};

#[tokio::test]
#[ignore = "needs Ceph RGW"]
pub async fn deleted_snapshot_restores_after_undelete() {
    let fleet = Fleet::waiting();
    let [endpoint, owner_key, owner_secret, minter] =
        ["S3_ENDPOINT", "S3_ACCESS_KEY", "S3_SECRET_KEY", "S3_MINTER_ID"].map(|name| var(name).expect(name));
    let bucket = format!("undelete-{}", &blake3::hash(fleet.file("").as_bytes()).to_hex()[..16]);
    let owner = s3::Client::builder(&endpoint)
        .unwrap()
        .region("us-east-1")
        .auth(s3::Auth::Static(s3::Credentials::new(&*owner_key, &*owner_secret).unwrap()))
        .addressing_style(s3::AddressingStyle::Path)
        .build()
        .unwrap();
    owner.buckets().create(&bucket).send().await.unwrap();
    let set = async |name: &str, document: String| {
        let request = owner.objects().presign(Method::PUT, &bucket, "").query_param(name, "").build().unwrap();
        let http = reqx::prelude::Client::builder(&endpoint).build().unwrap();
        assert!(http.put(request.url.to_string()).body(document).send_response().await.unwrap().status().is_success());
    };
    let statement = json!({
        "Effect": "Allow",
        "Principal": { "AWS": [format!("arn:aws:iam:::user/{minter}")] },
        "Action": ["s3:PutObject", "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"],
        "Resource": [format!("arn:aws:s3:::{bucket}"), format!("arn:aws:s3:::{bucket}/*")],
    });
    set("policy", json!({ "Version": "2012-10-17", "Statement": [statement] }).to_string()).await;
    put(&fleet.path("access"), &var("S3_MINTER_ACCESS_KEY").unwrap());
    put(&fleet.path("secret"), &var("S3_MINTER_SECRET_KEY").unwrap());
    put(&fleet.path("owner"), &format!("aws_access_key_id = {owner_key}\naws_secret_access_key = {owner_secret}\n"));
    let as_cluster = ["--access-key-file", &fleet.file("access"), "--secret-key-file", &fleet.file("secret")];
    let as_owner = ["--credentials-file", &fleet.file("owner")];

    fleet.init(&fleet.orchestrator.said[1]).well();
    let add = ["storage", "add", "main", "--endpoint", &endpoint, "--bucket", &bucket, "--prefix", "fleet"];
    let added = fleet.operator(&[&add[..], &as_cluster].concat()).well();
    assert!(added["warnings"].to_string().contains("may delete objects permanently"), "{added}");
    fleet.operator(&["domain", "create", "laptops", "--storage", "main"]).well();
    let undelete = ["storage", "undelete", "main", "--since", "1h"];
    fleet.operator(&[&undelete[..], &as_owner].concat()).fails(1, "invalid", &["not versioned"]);

    set("versioning", "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>".into()).await;
    let store = open_store(&fleet, &endpoint, &bucket);
    let (objects, bytes) = back_up_and_delete(&fleet, &*store).await;
    fleet.operator(&[&undelete[..], &as_cluster, &["--yes"]].concat()).fails(1, "denied", &["bucket's owner"]);
    let preview = fleet.operator(&[&undelete[..], &as_owner].concat()).well();
    assert_eq!(json!([preview["acted"], preview["objects"], preview["bytes"]]), json!([false, objects, bytes]));
    assert!(preview["notes"].to_string().contains("docs/safety/erasing.md"), "{preview}");
    assert_eq!(store.list("client").await.unwrap(), []);

    let done = run(nuthatch().args(undelete).args(as_owner).args(["--yes", "--home", &fleet.file("home")]));
    assert!(done.stdout.starts_with(&format!("Restored {objects} objects")), "{done:?}");
    assert!(done.code == 0 && done.stdout.contains("nuthatch storage prune main --disable --reindex"), "{done:?}");
    fleet.client("c", &["restore", "latest", &fleet.file("target")]).well();
    fleet.assert_restored("source", "target");

    // A marker without a version below it is what remains after the lifecycle rule has run.
    store.delete("domain/expired").await.unwrap();
    let done = fleet.operator(&[&undelete[..], &as_owner, &["--yes"]].concat());
    assert_eq!((done.code, &done.json()["expired"]), (3, &json!(1)), "{done:?}");
}

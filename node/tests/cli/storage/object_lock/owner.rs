//! The requests that the owner of a bucket with Object Lock can make.

use std::env::var;

use hyper::Method;
use md5::{Digest as _, Md5};

/// A version or a delete marker.
#[derive(Debug, Clone)]
pub struct Version {
    pub key: String,
    pub id: String,
    pub is_latest: bool,
    pub is_marker: bool,
}

pub struct Owner {
    pub bucket: String,
    s3: s3::Client,
    http: reqx::prelude::Client,
}

fn element<'a>(document: &'a str, name: &str) -> Option<&'a str> {
    Some(document.split_once(&format!("<{name}>"))?.1.split_once("</")?.0)
}

impl Owner {
    /// Creates a bucket that can lock objects, but has no default retention yet.
    pub async fn create(bucket: String) -> Self {
        let [endpoint, access, secret] = ["S3_ENDPOINT", "S3_ACCESS_KEY", "S3_SECRET_KEY"].map(|it| var(it).expect(it));
        let s3 = s3::Client::builder(&endpoint)
            .unwrap()
            .region("us-east-1")
            .auth(s3::Auth::Static(s3::Credentials::new(&*access, &*secret).unwrap()))
            .addressing_style(s3::AddressingStyle::Path)
            .build()
            .unwrap();
        let http = reqx::prelude::Client::builder(&endpoint).build().unwrap();

        let (name, value) = ("x-amz-bucket-object-lock-enabled", "true");
        let request =
            s3.objects().presign(Method::PUT, &bucket, "").header(name.parse().unwrap(), value.parse().unwrap());
        let request = http.put(request.build().unwrap().url.to_string()).try_header(name, value).unwrap();
        let response = request.try_header("content-length", "0").unwrap().send_response().await.unwrap();
        assert!(response.status().is_success(), "{:?}", response.body());
        Self { bucket, s3, http }
    }

    /// Returns the body of the answer, as an error if the request was refused.
    async fn send(&self, method: Method, key: &str, query: &[(&str, &str)], body: &str) -> Result<String, String> {
        let mut request = self.s3.objects().presign(method.clone(), &self.bucket, key);
        for (name, value) in query {
            request = request.query_param(*name, *value);
        }
        let mut request = self.http.request(method, request.build().unwrap().url.to_string());
        if !body.is_empty() {
            let md5 = data_encoding::BASE64.encode(&Md5::digest(body));
            request = request.try_header("content-md5", &md5).unwrap().body(body.to_owned());
        }
        let response = request.send_response().await.unwrap();
        let text = String::from_utf8_lossy(response.body()).into_owned();
        if response.status().is_success() { Ok(text) } else { Err(text) }
    }

    pub async fn set_default_retention(&self, days: u32) {
        let document = format!(
            "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled><Rule><DefaultRetention>\
             <Mode>COMPLIANCE</Mode><Days>{days}</Days></DefaultRetention></Rule></ObjectLockConfiguration>"
        );
        self.send(Method::PUT, "", &[("object-lock", "")], &document).await.unwrap();
    }

    pub async fn set_policy(&self, policy: &str) {
        self.send(Method::PUT, "", &[("policy", "")], policy).await.unwrap();
    }

    /// Everything in the bucket, which must fit on one page.
    pub async fn versions(&self) -> Vec<Version> {
        let listing = self.send(Method::GET, "", &[("versions", "")], "").await.unwrap();
        assert_eq!(element(&listing, "IsTruncated"), Some("false"));
        let mut versions = Vec::new();
        for (tag, is_marker) in [("<Version>", false), ("<DeleteMarker>", true)] {
            for entry in listing.split(tag).skip(1) {
                let [key, id, is_latest] = ["Key", "VersionId", "IsLatest"].map(|name| element(entry, name).unwrap());
                versions.push(Version { key: key.into(), id: id.into(), is_latest: is_latest == "true", is_marker });
            }
        }
        versions
    }

    pub async fn lock(&self, version: &Version, until: jiff::Timestamp) {
        let document =
            format!("<Retention><Mode>COMPLIANCE</Mode><RetainUntilDate>{until}</RetainUntilDate></Retention>");
        self.send(Method::PUT, &version.key, &[("retention", ""), ("versionId", &version.id)], &document)
            .await
            .unwrap();
    }

    pub async fn locked_until(&self, version: &Version) -> jiff::Timestamp {
        let query = [("retention", ""), ("versionId", version.id.as_str())];
        let document = self.send(Method::GET, &version.key, &query, "").await.unwrap();
        element(&document, "RetainUntilDate").unwrap().parse().unwrap()
    }

    pub async fn overwrite(&self, key: &str) {
        self.send(Method::PUT, key, &[], "Pay to get your data back.").await.unwrap();
    }

    pub async fn delete(&self, key: &str) {
        self.send(Method::DELETE, key, &[], "").await.unwrap();
    }

    /// Returns whether the version is gone.
    pub async fn destroy(&self, version: &Version) -> bool {
        self.send(Method::DELETE, &version.key, &[("versionId", &version.id)], "").await.is_ok()
    }
}

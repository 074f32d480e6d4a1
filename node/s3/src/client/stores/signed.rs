//! Requests with a document as their body, which are signed in their headers.

use ::env::store::StoreError;
use bytes::Bytes;
use hyper::Method;
use md5::{Digest as _, Md5};
use protocol::limits::STORE_ERROR_BYTES_MAX;

use super::object_store::S3ObjectStore;
use crate::client::transport::{body::read_error_body, response::is_transient};

impl S3ObjectStore {
    /// Signs and sends a request for a path with its query. Returns the status and the body of the last answer.
    pub(crate) async fn send_signed(
        &self,
        what: &str,
        service: &str,
        (method, path): (Method, &str),
        headers: &[(&str, &str)],
        body: Bytes,
    ) -> Result<(u16, Bytes), StoreError> {
        let url = format!("{}{path}", self.connection.location.origin);
        let signers = self.signers().await?;
        let mut headers = signers.tickets.authorization_headers(
            service,
            (method.as_str(), &url),
            headers,
            &body,
            self.clock.now(),
        )?;
        // The HTTP library omits the length of an empty body, and Google then creates no bucket.
        headers.push(("content-length".into(), body.len().to_string()));
        let len = STORE_ERROR_BYTES_MAX as u64;
        let attempt = || Box::pin(self.connection.send(what, method.clone(), &url, &headers, Some(&body), len));
        let response = self.retry_while(attempt, |response| is_transient(response.status().as_u16())).await?;
        let status = response.status().as_u16();
        Ok((status, read_error_body(&self.connection, what, response).await))
    }

    /// Puts a setting of a bucket or of an object, for which servers demand a `Content-MD5`.
    pub(crate) async fn put_document(
        &self,
        what: &str,
        path: &str,
        document: String,
    ) -> Result<(u16, Bytes), StoreError> {
        let md5 = data_encoding::BASE64.encode(&Md5::digest(&document));
        self.send_signed(what, "s3", (Method::PUT, path), &[("content-md5", &md5)], document.into()).await
    }
}

#[cfg(test)]
mod tests {
    use protocol::record::StorageCredential;
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    use crate::client::{BucketAddress, S3Storages};

    #[tokio::test]
    async fn an_empty_document_states_its_length() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let storage =
            BucketAddress { endpoint, name: "bucket".into(), ..BucketAddress::default() }.into_storage("main");
        let credential = StorageCredential::new("access", "secret");
        let store = S3Storages::standalone().unwrap().s3_store(&storage, &credential).unwrap();
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let head = node_host::tunnel::tcp::read_head(&mut stream).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").await.unwrap();
            head
        };
        let (head, answer) = tokio::join!(serve, Box::pin(store.put_document("a bucket", "/bucket", String::new())));
        assert_eq!(answer.unwrap().0, 200);
        assert!(head.contains("content-length: 0\r\n"), "{head}");
    }
}

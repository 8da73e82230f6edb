//! Reads and writes the secrets of one namespace, with the service account of a pod.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;
use support::text;
use tls::Connector;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::outcome::Failure;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// A secret has at most 1 MiB before its encoding.
const RESPONSE_BYTES_MAX: u64 = 4 << 20;

#[derive(Debug, clap::Args)]
pub(super) struct ApiArgs {
    /// The host of the Kubernetes API server
    #[arg(long, value_name = "HOST", env = "KUBERNETES_SERVICE_HOST")]
    host: String,
    /// The port of the Kubernetes API server
    #[arg(long, value_name = "PORT", env = "KUBERNETES_SERVICE_PORT")]
    port: u16,
    /// The directory with the service account's `token`, and the API server's `ca.crt`
    #[arg(long, value_name = "DIR")]
    account: PathBuf,
    /// The namespace of the secrets
    #[arg(long, value_name = "NAME")]
    namespace: String,
}

/// A client of the Kubernetes API.
pub(super) struct Api<'a> {
    args: &'a ApiArgs,
    connector: Connector,
    token: String,
}

impl Api<'_> {
    pub(super) fn new(args: &ApiArgs) -> Result<Api<'_>, Failure> {
        let connector = Connector::new(&args.account.join("ca.crt"), None)
            .map_err(|error| Failure::failed(error.to_string()))?;
        let file = args.account.join("token");
        let token = text::read(&file, text::KEY_FILE_MIB_MAX)
            .map_err(|error| Failure::failed(format!("{}: {error}", file.display())))?;
        Ok(Api { args, connector, token: token.trim().to_owned() })
    }

    /// Returns a secret, or `None` if it does not exist.
    pub(super) async fn secret(&self, name: &str) -> Result<Option<Value>, Failure> {
        match self.request("GET", &format!("/{name}"), "").await {
            Ok((200, secret)) => Ok(Some(secret)),
            Ok((404, _)) => Ok(None),
            other => Err(failure("read", name, other)),
        }
    }

    /// Creates or replaces a secret. Fails if another client has done so since the secret was read.
    pub(super) async fn store(
        &self,
        name: &str,
        secret: &Value,
        exists: bool,
    ) -> Result<(), Failure> {
        let (method, path) =
            if exists { ("PUT", format!("/{name}")) } else { ("POST", String::new()) };
        match self.request(method, &path, &secret.to_string()).await {
            Ok((200 | 201, _)) => Ok(()),
            other => Err(failure("store", name, other)),
        }
    }

    /// Returns the status code and the body of the response.
    async fn request(&self, method: &str, path: &str, body: &str) -> io::Result<(u16, Value)> {
        let ApiArgs { host, port, namespace, .. } = self.args;
        // With HTTP/1.0, the body of the response has no chunks, and ends with the connection.
        let request = format!(
            "{method} /api/v1/namespaces/{namespace}/secrets{path} HTTP/1.0\r\n\
             Host: kubernetes.default.svc\r\nAuthorization: Bearer {}\r\n\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            self.token,
            body.len()
        );
        let mut response = String::new();
        let exchange = async {
            let socket = TcpStream::connect((host.as_str(), *port)).await?;
            let mut stream = self.connector.connect(host, socket).await?;
            stream.write_all(request.as_bytes()).await?;
            stream.flush().await?;
            stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await
        };
        match timeout(REQUEST_TIMEOUT, exchange).await? {
            // A proxy may close without a TLS alert. A truncated body is not valid JSON.
            Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => return Err(error),
            _ => {}
        }
        let (head, body) = response.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.split(' ').nth(1).and_then(|code| code.parse().ok());
        status.zip(serde_json::from_str(body).ok()).ok_or_else(|| {
            let first_line = head.lines().next().unwrap_or_default();
            io::Error::other(format!("the response `{first_line}` has no JSON body"))
        })
    }
}

fn failure(verb: &str, name: &str, response: io::Result<(u16, Value)>) -> Failure {
    let cause = match response {
        Ok((status, body)) => {
            format!("status {status}: {}", body["message"].as_str().unwrap_or(""))
        }
        Err(error) => error.to_string(),
    };
    Failure::failed(format!("cannot {verb} the secret {name} through the Kubernetes API: {cause}"))
        .hint("check that the pod can reach the API server, and that its role allows the request")
}

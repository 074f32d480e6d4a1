//! TCP servers and proxies on loopback. They run until the process ends.

use std::{
    io,
    net::{SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    thread,
};

/// Listens on a free port, and handles each connection on a thread of its own.
pub fn serve(handle: impl FnOnce(TcpStream) + Clone + Send + 'static) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let handle = handle.clone();
            thread::spawn(move || handle(client));
        }
    });
    Ok(address)
}

/// Connects each client to `server`. `copy` gets the client's stream and the server's, and moves the bytes.
pub fn relay(
    server: impl ToSocketAddrs + Clone + Send + 'static,
    copy: impl FnOnce(&TcpStream, &TcpStream) + Clone + Send + 'static,
) -> io::Result<SocketAddr> {
    serve(move |client| {
        let Ok(server) = TcpStream::connect(server) else { return };
        let _ = (client.set_nodelay(true), server.set_nodelay(true));
        copy(&client, &server);
    })
}

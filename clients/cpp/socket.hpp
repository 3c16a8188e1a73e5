// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A non-blocking client socket with deadline-based waits. Not thread-safe.

#include <chrono>
#include <cstddef>
#include <cstdint>
#include <expected>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/descriptor.hpp"
#include "base/host_resolver.hpp"
#include "clients/cpp/transport.hpp"

namespace lockstep::client {

using Deadline = std::chrono::steady_clock::time_point;

/// Returns true if `host` has the form ipc:PATH.
[[nodiscard]] inline bool is_local(std::string_view host) {
  return host.starts_with("ipc:");
}
/// Returns HOST:PORT or ipc:PATH.
[[nodiscard]] inline std::string address_text(const std::string& host, std::uint16_t port) {
  return is_local(host) ? host : host + ":" + std::to_string(port);
}

/// Returns the timeout argument of poll(2) for `deadline`. Deadline::max() means no limit.
[[nodiscard]] int poll_timeout_ms(Deadline deadline);

class ClientSocket {
 public:
  /// Takes ownership of a connected, non-blocking socket.
  explicit ClientSocket(int socket, bool is_local = false)
      : descriptor_(socket), transport_(std::make_unique<Transport>(socket, is_local)) {}
  /// Resolves `host` and connects to it. Blocks until the attempt succeeds, fails or reaches `deadline`.
  [[nodiscard]] static std::expected<ClientSocket, std::string> connect(const std::string& host, std::uint16_t port,
                                                                        Deadline deadline);

  /// Applies the security settings for a connection to `host`. Call before the first write(). Performs no I/O.
  void start_tls(const TlsContext& context, const std::string& host) { transport_->start_tls(context, host); }
  /// Makes this the server's end of a TLS connection. Call before the first read(). Performs no I/O.
  void accept_tls(ssl_ctx_st& context) { transport_->accept_tls(context); }
  /// Promises that the caller polls read() instead of waiting for the socket.
  void start_spinning() { transport_->start_spinning(); }

  /// write() and read() return the number of bytes transferred, or 0 if the call would block. After an error, including
  /// EOF, the socket is unusable.
  [[nodiscard]] std::expected<std::size_t, std::string> write(std::span<const std::byte> bytes) {
    return transport_->write(bytes);
  }
  [[nodiscard]] std::expected<std::size_t, std::string> read(std::span<std::byte> into) {
    return transport_->read(into);
  }
  /// Returns true if the caller must wait for the socket to be writable. During a TLS handshake, the handshake's state
  /// decides this, and `has_output` is ignored.
  [[nodiscard]] bool wants_write(bool has_output) const { return transport_->wants_write(has_output); }
  /// Returns true if read() may return data although the socket is not readable.
  [[nodiscard]] bool has_buffered_input() const { return transport_->has_buffered_input(); }
  /// Returns true if the TLS handshake failed because the peer's certificate could not be verified.
  [[nodiscard]] bool has_untrusted_peer() const { return transport_->has_untrusted_peer(); }
  /// Returns true if the connection has failed because the TLS settings of its two ends do not fit together.
  [[nodiscard]] bool has_tls_mismatch() const { return transport_->has_tls_mismatch(); }
  /// Returns 32 bytes that only the two ends of this TLS session have (RFC 9266), or "" if there is no session.
  [[nodiscard]] std::string tls_channel_binding() const { return transport_->tls_channel_binding(); }

  /// Waits until the socket is readable, or writable if `for_write` is set. Returns false on timeout.
  [[nodiscard]] bool wait(bool for_write, Deadline deadline);

  [[nodiscard]] int descriptor() const { return descriptor_.get(); }

 private:
  Descriptor descriptor_;
  std::unique_ptr<Transport> transport_;
};

/// Opens a connection without blocking. Each Connector looks up the host name afresh and tries the addresses in
/// order. Not thread-safe.
class Connector {
 public:
  using Outcome = std::expected<ClientSocket, std::string>;

  /// `host` must outlive the connector. `connect_by` is the deadline for both the name lookup and the connection.
  Connector(HostResolver& host, std::uint16_t port, Deadline now, Deadline connect_by);

  /// Returns nothing while the attempt continues. Call it again when descriptor() is writable, or at deadline().
  [[nodiscard]] std::optional<Outcome> process(Deadline now);
  /// Returns the socket to poll, or -1 while the host name is being resolved. process() may close this socket.
  [[nodiscard]] int descriptor() const { return socket_.get(); }
  [[nodiscard]] Deadline deadline() const { return wake_at_; }

 private:
  [[nodiscard]] Outcome connect_locally() const;
  [[nodiscard]] int start_next(Deadline now);
  [[nodiscard]] int status(Deadline now) const;

  HostResolver& host_;
  std::uint16_t port_;
  Deadline resolve_by_;
  Deadline connect_by_;
  Deadline wake_at_;
  std::vector<std::string> addresses_;
  std::size_t tried_ = 0;
  Descriptor socket_;
};

}  // namespace lockstep::client

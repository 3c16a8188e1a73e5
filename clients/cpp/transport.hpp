// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves bytes over a non-blocking socket, with or without TLS. The TLS handshake runs inside read() and write().
/// With a Unix socket, the bytes move through shared memory, and the socket becomes readable when there is progress in
/// either direction. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <memory>
#include <span>
#include <string>

#include "base/ipc_channel.hpp"
#include "lockstep/client_types.hpp"

struct ssl_ctx_st;

namespace lockstep::client {

/// A hello may have 16 KiB.
inline constexpr std::size_t max_token_bytes = 16 * 1024 - sizeof(wire::Hello);

/// The OpenSSL context built from a ClientSecurity's files and settings. Copies share the context. Thread-safe.
struct TlsContext {
  /// Loads the certificate and key files. Returns an error message if a file or the token is invalid.
  [[nodiscard]] static std::expected<TlsContext, std::string> create(const ClientSecurity& security);

  /// Returns true if connecting to `host` would send the token unencrypted to a non-loopback address, and the user has
  /// not set allow_plaintext_token.
  [[nodiscard]] bool exposes_token(const std::string& host) const;

  std::shared_ptr<ssl_ctx_st> openssl = {};  ///< Null if TLS is off.
  std::string server_name = {};
  bool requires_loopback = false;
};

}  // namespace lockstep::client

struct ssl_st;

namespace lockstep::client {

class Transport {
 public:
  /// The number of bytes transferred, 0 if the call would block, or an error message.
  using Transferred = std::expected<std::size_t, std::string>;

  /// Does not take ownership of `socket`.
  Transport(int socket, bool is_local) : socket_(socket), is_local_(is_local) {}
  ~Transport();
  Transport(const Transport&) = delete;
  Transport& operator=(const Transport&) = delete;

  /// See ClientSocket for these functions.
  void start_tls(const TlsContext& context, const std::string& host);
  void accept_tls(ssl_ctx_st& context);
  void start_spinning() { spins_ = true; }
  [[nodiscard]] Transferred write(std::span<const std::byte> bytes);
  [[nodiscard]] Transferred read(std::span<std::byte> into);
  [[nodiscard]] bool wants_write(bool has_output) const;
  [[nodiscard]] bool has_buffered_input() const;
  [[nodiscard]] bool has_untrusted_peer() const;
  [[nodiscard]] bool has_tls_mismatch() const { return has_tls_mismatch_; }
  [[nodiscard]] std::string tls_channel_binding() const;

  /// OpenSSL calls these functions to read and write the socket. They return 0 if the call would block or has failed.
  std::size_t read_raw(std::span<std::byte> into);
  std::size_t write_raw(std::span<const std::byte> bytes);

 private:
  void create_ssl(ssl_ctx_st& context);
  [[nodiscard]] Transferred finish(std::size_t bytes);
  [[nodiscard]] std::string tls_error() const;
  std::size_t write_shared(std::span<const std::byte> bytes);
  std::size_t read_shared(std::span<std::byte> into);
  [[nodiscard]] bool request_wakeup();
  std::size_t finish_shared(std::size_t bytes);

  int socket_;
  ssl_st* ssl_ = nullptr;      ///< Owned. Null without TLS.
  std::string error_;          ///< Empty until the connection fails.
  std::uint32_t records_ = 0;  ///< Number of TLS records sent.
  bool has_received_ = false;
  bool has_tls_mismatch_ = false;

  bool is_local_;
  std::optional<IpcChannel> channel_;  ///< Set once the node has sent the memory.
  bool spins_ = false;
  bool has_unsent_ = false;
  bool may_have_input_ = false;  ///< The last read() did not ask for a wakeup.
  std::uint32_t idle_reads_ = 0;
};

}  // namespace lockstep::client

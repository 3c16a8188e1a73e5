// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Moves bytes over a non-blocking socket, with or without TLS. The TLS handshake runs inside read() and write().
/// Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <expected>
#include <span>
#include <string>

#include "clients/cpp/tls.hpp"

struct ssl_st;

namespace lockstep::client {

class Transport {
 public:
  /// The number of bytes transferred, 0 if the call would block, or an error message.
  using Transferred = std::expected<std::size_t, std::string>;

  /// Does not take ownership of `socket`.
  explicit Transport(int socket) : socket_(socket) {}
  ~Transport();
  Transport(const Transport&) = delete;
  Transport& operator=(const Transport&) = delete;

  /// See ClientSocket for these functions.
  void start_tls(const TlsContext& context, const std::string& host);
  [[nodiscard]] Transferred write(std::span<const std::byte> bytes);
  [[nodiscard]] Transferred read(std::span<std::byte> into);
  [[nodiscard]] bool wants_write(bool has_output) const;
  [[nodiscard]] bool has_buffered_input() const;

  /// OpenSSL calls these functions to read and write the socket. They return 0 if the call would block or has failed.
  std::size_t read_raw(std::span<std::byte> into);
  std::size_t write_raw(std::span<const std::byte> bytes);

 private:
  [[nodiscard]] Transferred finish(std::size_t bytes);
  [[nodiscard]] std::string tls_error() const;

  int socket_;
  ssl_st* ssl_ = nullptr;      ///< Owned. Null without TLS.
  std::string error_;          ///< Empty until the connection fails.
  std::uint32_t records_ = 0;  ///< Number of TLS records sent.
  bool has_received_ = false;
};

}  // namespace lockstep::client

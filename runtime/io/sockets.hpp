// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Address parsing, and the socket setup that both Network backends share. Thread-safe.

#include <sys/socket.h>

#include <cstddef>
#include <string>

#include "base/descriptor.hpp"
#include "base/error.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

/// Parses "HOST:PORT" or ":PORT". The host defaults to 127.0.0.1.
[[nodiscard]] Result<io::Endpoint> parse_endpoint(const std::string& text);

/// Parses the address at which peers reach a member. Rejects wildcard addresses and invalid host names.
[[nodiscard]] Result<io::Endpoint> parse_member_address(const std::string& text);

/// Returns true for 127.0.0.0/8, ::1 and localhost.
[[nodiscard]] bool is_loopback(const io::Endpoint& at);

/// Returns the same text for all numeric addresses that count as one client. For IPv6, that is a /64 network, because
/// one host can use all of it (RFC 8981). An address that embeds an IPv4 address (RFC 4291, RFC 6052) counts as that.
[[nodiscard]] std::string address_group(const std::string& host);

}  // namespace lockstep

namespace lockstep::io {

struct ListeningSocket {
  Descriptor socket;
  Endpoint bound;  ///< The bound address, including the kernel's choice of port if port 0 was requested.
};

/// Opens a TCP listener with SO_REUSEADDR and TCP_NODELAY on the first address of `at.host` that belongs to this
/// machine. Fails with ErrorCode::usage if there is none. Retries for one second if the port is in use. The socket is
/// in blocking mode, because io_uring returns EAGAIN for a non-blocking socket instead of waiting.
[[nodiscard]] Result<ListeningSocket> open_listener(const Endpoint& at);

/// An unconnected socket and its destination address.
struct DialingSocket {
  Descriptor socket;
  sockaddr_storage to{};
  socklen_t to_bytes = 0;
};
/// Creates a socket for connecting to the numeric address `to`. `flags` is passed to socket(2).
[[nodiscard]] Result<DialingSocket> open_dialer(const Endpoint& to, int flags);

/// Returns the addresses of a connected socket. An address that cannot be read has the default value.
[[nodiscard]] Endpoints endpoints_of(int socket);

/// Returns the number of bytes that the socket has taken, or 0 after any error. Never blocks.
[[nodiscard]] std::size_t send_without_waiting(int socket, const SendParts& parts);

/// Resets a TCP connection, so that its local port is free at once instead of after TIME-WAIT (connect(2), AF_UNSPEC).
/// Unsent data is lost. The caller must still close the socket.
void reset_connection(int socket);

/// Returns true if an accept error affects only one connection. After other errors, such as EMFILE, the listener must
/// back off.
[[nodiscard]] bool is_accept_retryable(int error);

inline constexpr std::int64_t accept_pause_ns = 100'000'000;
/// The most connections that one listener accepts per poll. The caller closes excess connections between polls, so a
/// flood on one port cannot use up the file descriptors that other ports need.
inline constexpr int accepts_per_poll = 16;

}  // namespace lockstep::io

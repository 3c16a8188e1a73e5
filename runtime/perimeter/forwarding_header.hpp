// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What a follower and the leader add to the bytes of a forwarded connection.
///
/// The follower starts with a header, and the client's own bytes follow it. The header has the purpose of HAProxy's
/// PROXY protocol, and a tag so that no client can forge it.
///
///     LOCKSTEP-FORWARD/2 <protocol> <client's host> <follower's HOST:PORT> <tag>\n
///
/// The tag is SipHash-1-3 of the text before its space, as 16 hexadecimal digits. The key is the leader's
/// MemberAddresses::forwarding_key. Neither a native frame nor a TLS record can start like this line.
///
/// If the members use TLS, a header for the protocol "tls" comes first, and names no client. The leader answers it with
/// a ClientHello. Everything else is sent inside that session.
///
/// The leader puts a line before each of its sends, until it has told the follower who the client is:
///
///     <size in bytes>\n<bytes for the client>
///     client <principal>\n<all further bytes for the client>

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "lockstep/address.hpp"
#include "lockstep/detail/siphash.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

struct ForwardingHeader {
  static constexpr std::string_view prefix = "LOCKSTEP-FORWARD/2 ";
  static constexpr std::string_view tls_protocol = "tls";
  static constexpr std::size_t max_bytes = 256;

  std::string protocol;     ///< Codec::Traits::name of the port to which the client connected.
  io::Endpoints endpoints;  ///< Of the client's connection to the follower. The client's port is not sent.

  /// Returns the line with its newline.
  [[nodiscard]] std::string encode(const HashSecret& key) const;
  /// `line` has no newline. Returns nullopt if it is malformed or its tag is wrong.
  [[nodiscard]] static std::optional<ForwardingHeader> decode(std::string_view line, const HashSecret& key);
};

/// Returns the line that precedes `bytes` for a client that has not authenticated.
[[nodiscard]] std::string forwarded_size_line(std::size_t bytes);
/// Returns the last line.
[[nodiscard]] std::string forwarded_client_line(Principal client);

/// Removes those lines from what the leader sends on one connection.
class ForwardedReplyDecoder {
 public:
  /// Appends the client's part of the next `input` to `output`. Returns false if a line is malformed.
  [[nodiscard]] bool decode(std::string_view input, std::string& output);
  [[nodiscard]] std::optional<Principal> client() const { return client_; }

 private:
  [[nodiscard]] bool take_line();

  std::string line_;
  std::size_t remaining_bytes_ = 0;  // Of the current send.
  std::optional<Principal> client_;
};

}  // namespace lockstep

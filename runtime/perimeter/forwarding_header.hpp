// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The line with which a follower starts a connection that it forwards to the leader's native port. The client's own
/// bytes follow it. It has the purpose of HAProxy's PROXY protocol, and a tag so that no client can forge it.
///
///     LOCKSTEP-FORWARD/1 <protocol> <client's host> <follower's HOST:PORT> <tag>\n
///
/// The tag is SipHash-1-3 of the text before its space, as 16 hexadecimal digits. The key is the leader's
/// MemberAddresses::forwarding_key. Neither a native frame nor a TLS record can start like this line.

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>

#include "lockstep/detail/siphash.hpp"
#include "runtime/io/network.hpp"

namespace lockstep {

struct ForwardingHeader {
  static constexpr std::string_view prefix = "LOCKSTEP-FORWARD/1 ";
  static constexpr std::size_t max_bytes = 256;

  std::string protocol;     ///< Codec::Traits::name of the port to which the client connected.
  io::Endpoints endpoints;  ///< Of the client's connection to the follower. The client's port is not sent.

  /// Returns the line with its newline.
  [[nodiscard]] std::string encode(const HashSecret& key) const;
  /// `line` has no newline. Returns nullopt if it is malformed or its tag is wrong.
  [[nodiscard]] static std::optional<ForwardingHeader> decode(std::string_view line, const HashSecret& key);
};

}  // namespace lockstep

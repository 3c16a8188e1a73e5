// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Protocols that store `value` under key_of(index) in NATS JetStream or etcd. `value` must outlive the protocol.

#include <fmt/format.h>

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>

#include "bench/load/protocol.hpp"

namespace lockstep::bench {

inline constexpr std::size_t key_bytes = 16;
inline constexpr std::size_t max_value_bytes = 127;

/// Maps a request index pseudo-randomly to one of 100,000 keys.
[[nodiscard]] inline std::string key_of(std::uint64_t index) {
  return fmt::format("key:{:012}", index * 0x9E3779B97F4A7C15U % 100'000);
}

/// Publishes to the subject bench.put and waits for the stream's acknowledgement
/// (https://docs.nats.io/reference/reference-protocols/nats-protocol).
[[nodiscard]] std::unique_ptr<Protocol> make_nats(std::uint32_t connection, std::string_view value);

/// Uses etcd's gRPC API, with one HTTP/2 stream per request.
[[nodiscard]] std::unique_ptr<Protocol> make_etcd_grpc(std::string_view value);

}  // namespace lockstep::bench

// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Identifies the requests that have an idempotency key. HTTP and the native protocol share one space of keys.

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "lockstep/wire.hpp"

namespace lockstep {

struct InboundMessage;

inline constexpr std::size_t max_idempotency_key_bytes = 255;
/// The meanings of WireError::stale and WireError::window for a request with a key.
inline constexpr std::string_view key_mismatch_text =
    "this idempotency key was already used for a different message; use a new key";
inline constexpr std::string_view keys_full_text =
    "the actor's shard has no capacity for more idempotency keys from this client; retry later, or raise [genesis] "
    "reply_bytes";

/// Derives the message's requester and request number from a hash of its principal, its actor and an idempotency key.
/// A retry thus gets the same ids and is recognized as a duplicate. The hash is cryptographic, so that no client can
/// choose a key that collides with another client's. Pure.
void identify_by_key(std::string_view key, InboundMessage& message);

/// The unanswered requests of one native connection that have a key. A reply names only the key's hash, so this list
/// restores the number of the client's frame. Requests with the same key have the same message, which makes their
/// replies interchangeable. The connection's limit of requests in flight bounds each search. Client I/O thread only.
class KeyedRequests {
 public:
  struct Request {
    std::uint64_t number = 0;
    std::uint64_t key_hash = 0;  ///< The InboundMessage::request from identify_by_key().
    std::uint64_t message_hash = 0;
    /// If set, the request cannot run. The client gets this error unless an earlier attempt has run.
    wire::WireError error = {};
    std::string error_json = {};  ///< Empty for the usual text.
  };

  /// Returns false while another message with the same key is unanswered.
  [[nodiscard]] bool can_add(const Request& request) const;
  void add(Request request);
  /// Removes and returns the oldest request with this key, if any.
  [[nodiscard]] std::optional<Request> take(std::uint64_t key_hash);

  [[nodiscard]] bool empty() const { return requests_.empty(); }
  [[nodiscard]] std::size_t memory_bytes() const { return memory_bytes_; }
  /// Frees the memory that is not in use.
  void shrink();

 private:
  std::vector<Request> requests_;
  std::size_t first_ = 0;  // The requests before this index have been taken. They are fewer than the others.
  std::size_t memory_bytes_ = 0;
};

}  // namespace lockstep

// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/keyed_requests.hpp"

#include <algorithm>
#include <array>
#include <bit>
#include <span>
#include <utility>

#include "runtime/authentication/credentials_file.hpp"
#include "runtime/perimeter/intake.hpp"

namespace lockstep {

void identify_by_key(std::string_view key, InboundMessage& message) {
  struct {
    std::uint64_t principal, actor_type, actor_key, key_bytes;
    char key[max_idempotency_key_bytes + max_key_bytes];  // Followed by the string key of the actor.
  } scope{message.principal, message.actor_type, message.key, key.size(), {}};
  std::size_t bytes = key.copy(scope.key, max_idempotency_key_bytes);
  if (message.string_key != nullptr) bytes += message.string_key->view().copy(scope.key + bytes, max_key_bytes);
  const std::string_view used(reinterpret_cast<const char*>(&scope), offsetof(decltype(scope), key) + bytes);
  const auto hash = std::bit_cast<std::array<std::uint64_t, 4>>(sha256(used));
  message.requester = Requester::of_key(hash[0]);
  message.request = hash[1];
}

bool KeyedRequests::can_add(const Request& request) const {
  const std::span unanswered = std::span(requests_).subspan(first_);
  const auto earlier = std::ranges::find(unanswered, request.key_hash, &Request::key_hash);
  return earlier == unanswered.end() || earlier->message_hash == request.message_hash;
}

void KeyedRequests::add(Request request) {
  const std::size_t capacity = requests_.capacity();
  requests_.push_back(std::move(request));
  memory_bytes_ += (requests_.capacity() - capacity) * sizeof(Request) + requests_.back().error_json.size();
}

std::optional<KeyedRequests::Request> KeyedRequests::take(std::uint64_t key_hash) {
  const auto oldest = requests_.begin() + static_cast<std::ptrdiff_t>(first_);
  const auto found = std::ranges::find(oldest, requests_.end(), key_hash, &Request::key_hash);
  if (found == requests_.end()) return std::nullopt;
  Request request = std::move(*found);
  // Replies arrive nearly in order, so there are few older requests to move.
  std::move_backward(oldest, found, found + 1);
  ++first_;
  if (2 * first_ >= requests_.size()) {
    requests_.erase(requests_.begin(), oldest + 1);
    first_ = 0;
  }
  memory_bytes_ -= request.error_json.size();
  return request;
}

void KeyedRequests::shrink() {
  if (empty()) *this = {};
}

}  // namespace lockstep

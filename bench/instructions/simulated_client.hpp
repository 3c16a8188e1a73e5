// SPDX-License-Identifier: Apache-2.0
#pragma once

/// What the programs that count a serving node share: its client, and the switch for callgrind.

#include <valgrind/callgrind.h>

#include <algorithm>
#include <cstdint>
#include <span>
#include <string>

#include "bench/support/fatal.hpp"
#include "clients/cpp/session.hpp"
#include "lockstep/load_command.hpp"

namespace lockstep::bench {

inline constexpr std::int64_t start_ns = 1'800'000'000'000'000'000;

/// A client with one session and no I/O. It ends the process if a request gets neither a reply nor a refusal.
class SimulatedClient {
 public:
  SimulatedClient() {
    session_.prepare_request({});
    session_.on_connected();
  }

  [[nodiscard]] std::uint64_t replied() const { return replied_; }
  [[nodiscard]] std::uint64_t sent() const { return sent_; }
  [[nodiscard]] bool can_send() const { return session_.can_request(); }

  void send(const LoadCommand& command) {
    session_.send({.kind = command.is_query() ? wire::FrameKind::query : wire::FrameKind::request,
                   .message_type = command.message_type(),
                   .actor_type = command.to().type,
                   .key = command.to().key},
                  command.payload());
    sent_ += 1;
  }
  /// Returns the bytes that are ready for the node.
  [[nodiscard]] std::string take_output() {
    std::string output(session_.output());
    session_.on_written(output.size(), {});
    return output;
  }

  void receive(std::span<const std::byte> bytes) {
    while (!bytes.empty()) {
      const std::span<std::byte> space = session_.input_space();
      const std::size_t taken = std::min(space.size(), bytes.size());
      std::ranges::copy(bytes.first(taken), space.begin());
      bytes = bytes.subspan(taken);
      session_.on_read(taken, {});
      for (; const auto response = session_.next_response(); ++replied_)
        if (response->kind != client::Response::Kind::reply) fatal(response->to_error().message);
    }
    if (!session_.is_connected()) fatal(session_.error().message);
  }

 private:
  client::Session session_;
  std::uint64_t sent_ = 0;
  std::uint64_t replied_ = 0;
};

/// Calls `poll`, and counts its instructions if `is_counted`.
int counted(bool is_counted, const auto& poll) {
  if (!is_counted) return poll();
  CALLGRIND_TOGGLE_COLLECT;
  const int done = poll();
  CALLGRIND_TOGGLE_COLLECT;
  return done;
}

}  // namespace lockstep::bench

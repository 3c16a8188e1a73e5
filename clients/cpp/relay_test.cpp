// SPDX-License-Identifier: Apache-2.0
// The link simulation tests the relay against real groups.
#include "clients/cpp/relay.hpp"

#include <doctest/doctest.h>

#include <optional>
#include <utility>

namespace lockstep::relay_test {

using namespace std::chrono_literals;

/// Rejects each message with `code`.
struct LimitedGroup final : RelayClient {
  ClientResult<std::uint64_t> send(wire::FrameKind, const Address&, std::uint32_t,
                                   std::span<const std::byte>) override {
    const ClientError limited{.kind = ClientError::Kind::rejected, .code = code, .retry_after = 7ms};
    completion = {++sent, std::unexpected(limited)};
    return sent;
  }
  std::optional<AsyncClient::Completion> next_completion() override { return std::exchange(completion, std::nullopt); }
  bool take_change(const Address&) override { return false; }

  wire::WireError code = wire::WireError::rate_limited;
  std::uint64_t sent = 0;
  std::optional<AsyncClient::Completion> completion;
};

TEST_CASE("a relay repeats a limited step after the wait, and reports only a lasting limit") {
  LimitedGroup group;
  client::Instant now;
  Relay relay({{"eu", &group}}, now);
  for (std::uint64_t attempt = 1; attempt <= 10; ++attempt) {
    CHECK(relay.status(0).fault == DirectionStatus::Fault::none);
    relay.poll(now);
    relay.poll(now);
    CHECK(group.sent == attempt);
    now += 7ms;
    CHECK(relay.deadline() == now);
  }
  CHECK(relay.status(0).fault == DirectionStatus::Fault::unavailable);
}

TEST_CASE("a relay backs off to seconds while a group rejects it") {
  LimitedGroup group;
  group.code = wire::WireError::unauthenticated;
  Relay relay({{"eu", &group}}, {});
  for (client::Instant now; now < client::Instant(30s); now = relay.deadline()) {
    relay.poll(now);
    relay.poll(now);
    if (now < client::Instant(10s)) CHECK(relay.deadline() == now + 250ms);
    if (now > client::Instant(20s)) CHECK(relay.deadline() == now + 2s);
  }
}

}  // namespace lockstep::relay_test

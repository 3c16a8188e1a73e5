// SPDX-License-Identifier: Apache-2.0
#pragma once

/// The blocking client of the commands. Connecting and the first call share one deadline, and a WaitNotice says why a
/// call takes long. Not thread-safe.

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <utility>

#include "lockstep/address.hpp"
#include "lockstep/client_types.hpp"
#include "lockstep/wire.hpp"

namespace lockstep {

namespace client {
class Core;
}

class CommandClient {
 public:
  /// Does not connect yet. ClientOptions::request_timeout limits each call of ask() and subscribe().
  [[nodiscard]] static ClientResult<CommandClient> create(const ClientOptions& options);

  /// Sends a request or a query, and waits for its reply.
  [[nodiscard]] ClientResult<Reply> ask(wire::FrameHeader header, const Address& actor,
                                        std::span<const std::byte> payload);
  /// Starts a subscription or a watch. Call it at most once.
  [[nodiscard]] ClientResult<void> subscribe(wire::FrameHeader header, const Address& actor,
                                             std::span<const std::byte> payload, const SubscriptionStart& start);
  /// Waits for the next item other than `start`. A subscription that cannot start has one `failed` item.
  [[nodiscard]] SubscriptionItem next_item();

 private:
  explicit CommandClient(std::shared_ptr<client::Core> core) : core_(std::move(core)) {}

  std::shared_ptr<client::Core> core_;  // A unique_ptr would need the definition of Core.
};

}  // namespace lockstep

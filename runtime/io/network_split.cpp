// SPDX-License-Identifier: Apache-2.0
#include "runtime/io/network_split.hpp"

#include <algorithm>
#include <utility>

namespace lockstep::io {

Result<Endpoint> NetworkSplit::Side::listen(const Endpoint& at) {
  auto bound = split_.network_.listen(at);
  if (bound) split_.listeners_.push_back({index_, listeners_++});
  return bound;
}

Result<ConnectionId> NetworkSplit::Side::connect(const Endpoint& to) {
  auto connection = split_.network_.connect(to);
  if (connection && index_ == 1) split_.add_to_second(*connection);
  return connection;
}

std::span<const NetworkEvent> NetworkSplit::Side::poll() {
  if (index_ == 0) {
    const std::span<const NetworkEvent> events = split_.network_.poll();
    if (!events.empty()) split_.distribute(events);
  }
  if (events_.empty()) return {};
  delivered_.clear();
  std::swap(delivered_, events_);
  return delivered_;
}

std::optional<Descriptor> NetworkSplit::Side::release_listener(std::uint32_t index) {
  const auto found = std::ranges::find_if(
      split_.listeners_, [&](const Listener& each) { return each.side == index_ && each.index == index; });
  return split_.network_.release_listener(static_cast<std::uint32_t>(found - split_.listeners_.begin()));
}

[[gnu::noinline]] void NetworkSplit::add_to_second(ConnectionId id) {
  second_connections_.push_back(id);
  network_.prioritize(id);
}

[[gnu::noinline, gnu::flatten]] void NetworkSplit::distribute(std::span<const NetworkEvent> events) {
  for (const NetworkEvent& event : events) {
    if (event.kind == NetworkEventKind::accepted) [[unlikely]] {
      distribute_accepted(event);
    } else if (!std::ranges::contains(second_connections_, event.connection)) {
      first_.events_.push_back(event);
    } else {
      second_.events_.push_back(event);
      if (event.kind == NetworkEventKind::closed) [[unlikely]]
        std::erase(second_connections_, event.connection);
    }
  }
}

[[gnu::noinline]] void NetworkSplit::distribute_accepted(NetworkEvent event) {
  const Listener& listener = listeners_[event.listener];
  if (listener.side == 1) add_to_second(event.connection);

  event.listener = listener.index;
  side(listener.side).events_.push_back(event);
}

}  // namespace lockstep::io

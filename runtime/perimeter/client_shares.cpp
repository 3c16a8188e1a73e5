// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/client_shares.hpp"

#include "base/eviction.hpp"

namespace lockstep {

void ClientShares::add(Connection& connection, const std::string& remote_host, std::int64_t now_ns) {
  ++count_;
  connection.usage = {.serial = ++last_serial_,
                      .source = std::hash<std::string>{}(remote_host),
                      .last_use_ns = now_ns,
                      .window = min_window,
                      .burst = replies_that_fit(limits_.max_reply_bytes)};
}

void ClientShares::remove(Connection& connection, std::int64_t now_ns) {
  --count_;
  memory_bytes_ -= std::exchange(connection.usage, {}).memory_bytes;
  abandoned_ += connection.in_flight;
  if (connection.in_flight != 0) abandoned_changed_ns_ = now_ns;
}

std::vector<Connection*> ClientShares::slot_victims() {
  std::vector<SlotHolder> holders;
  for (const Connection& connection : connections_.all())
    if (const ConnectionUsage& usage = connection.usage; usage.serial != 0)
      holders.push_back({usage.serial, usage.source, usage.uses, usage.last_use_ns});
  holders = choose_slot_victims(std::move(holders));
  std::ranges::sort(holders, {}, &SlotHolder::id);
  std::vector<Connection*> victims;
  for (Connection& connection : connections_.all())
    if (std::ranges::binary_search(holders, connection.usage.serial, {}, &SlotHolder::id))
      victims.push_back(&connection);
  return victims;
}

std::vector<Connection*> ClientShares::memory_victims(const std::function<std::int64_t(Connection&)>& stalled_ns) {
  std::vector<MemoryHolder> holders;
  for (Connection& connection : connections_.all()) {
    if (connection.usage.serial == 0) continue;
    if (connection.resp != nullptr) connection.resp->shrink();
    measure(connection);
    holders.push_back({connection.session, connection.usage.memory_bytes, stalled_ns(connection)});
  }
  std::vector<Connection*> victims;
  for (const MemoryHolder& victim : choose_memory_victims(std::move(holders), limits_.memory_bytes))
    victims.push_back(connections_.find_session(victim.id));
  return victims;
}

std::uint32_t ClientShares::allowance(const Connection& connection, std::uint64_t total, std::int64_t now_ns) {
  // Some abandoned requests are never answered, for example after a change of leader.
  if (now_ns - abandoned_changed_ns_ > 1'000'000'000) abandoned_ = 0;
  const auto used = static_cast<std::uint32_t>(std::min<std::uint64_t>(total + abandoned_, limits_.shared_in_flight));
  return std::clamp(connection.in_flight + limits_.shared_in_flight - used, connection.usage.window,
                    connection.usage.burst);
}

}  // namespace lockstep

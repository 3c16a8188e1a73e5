// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/client_shares.hpp"

#include <map>

#include "base/eviction.hpp"

namespace lockstep {

void ClientShares::add(Connection& connection, const std::string& remote_host, std::int64_t now_ns) {
  limits_.node_count->fetch_add(1, std::memory_order_relaxed);
  connection.usage = {.serial = ++last_serial_,
                      .source = siphash13(limits_.hash_secret, std::as_bytes(std::span(remote_host))),
                      .last_use_ns = now_ns,
                      .window = min_window,
                      .burst = replies_that_fit(limits_.max_reply_bytes)};
}

void ClientShares::remove(Connection& connection, std::int64_t now_ns) {
  limits_.node_count->fetch_sub(1, std::memory_order_relaxed);
  memory_bytes_ -= std::exchange(connection.usage, {}).memory_bytes;
  abandoned_ += connection.in_flight;
  if (connection.in_flight != 0) abandoned_changed_ns_ = now_ns;
}

std::vector<Connection*> ClientShares::slot_victims() {
  std::vector<SlotHolder> holders, unauthenticated;
  for (const Connection& connection : connections_.all()) {
    const ConnectionUsage& usage = connection.usage;
    if (usage.serial == 0) continue;
    const std::uint64_t source = connection.principal != anonymous ? connection.principal : usage.source;
    holders.push_back({usage.serial, source, usage.uses, usage.last_use_ns});
    if (!connection.authenticated) unauthenticated.push_back(holders.back());
  }
  if (holders.empty()) return {};
  // If more than 1/16 of the connections are unauthenticated, evict only from those. A smaller number is normal,
  // because new clients need time to authenticate.
  holders = choose_slot_victims(unauthenticated.size() > holders.size() / 16 ? unauthenticated : holders);
  std::ranges::sort(holders, {}, &SlotHolder::id);
  std::vector<Connection*> victims;
  for (Connection& connection : connections_.all())
    if (std::ranges::binary_search(holders, connection.usage.serial, {}, &SlotHolder::id))
      victims.push_back(&connection);
  return victims;
}

std::vector<Connection*> ClientShares::memory_victims(const std::function<std::int64_t(Connection&)>& stalled_ns) {
  std::vector<MemoryHolder> holders;
  std::map<Principal, std::size_t> totals;
  for (Connection& connection : connections_.all()) {
    if (connection.usage.serial == 0) continue;
    if (connection.state != nullptr) connection.state->shrink();
    connection.keyed.shrink();
    measure(connection);
    holders.push_back({std::to_underlying(connection.route), connection.usage.memory_bytes, stalled_ns(connection)});
    totals[connection.principal] += connection.usage.memory_bytes;
  }
  // Never evict an authenticated client (principal) whose connections together use at most an equal share of the memory
  // limit. The share is per principal, so opening more connections does not increase it.
  std::size_t limit_bytes = limits_.memory_bytes;
  std::erase_if(holders, [&](const MemoryHolder& holder) {
    const Principal principal = connections_.find(RouteId{holder.id})->principal;
    const bool is_spared = principal != anonymous && totals[principal] <= limits_.memory_bytes / totals.size();
    if (is_spared) limit_bytes -= holder.bytes;
    return is_spared;
  });
  std::vector<Connection*> victims;
  for (const MemoryHolder& victim : choose_memory_victims(std::move(holders), limit_bytes))
    victims.push_back(connections_.find(RouteId{victim.id}));
  return victims;
}

std::uint32_t ClientShares::allowance(const Connection& connection, std::uint64_t total, std::int64_t now_ns) {
  // abandoned_ counts the unanswered requests of closed connections, which still use up the shared limit. Some are
  // never answered, for example after a change of leader, so reset the count once it is unchanged for one second.
  if (now_ns - abandoned_changed_ns_ > 1'000'000'000) abandoned_ = 0;
  const auto used = static_cast<std::uint32_t>(std::min<std::uint64_t>(total + abandoned_, limits_.shared_in_flight));
  return std::clamp(connection.in_flight + limits_.shared_in_flight - used, connection.usage.window,
                    connection.usage.burst);
}

}  // namespace lockstep

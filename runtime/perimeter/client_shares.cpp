// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/client_shares.hpp"

#include <map>

#include "base/eviction.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep {

ClientOrigin ClientShares::add(Connection& connection, const std::string& remote_host, std::int64_t now_ns) {
  ConnectionUsage& usage = connection.usage;
  usage.is_counted_ = true;
  usage.last_use_ns_ = now_ns;
  usage.window_ = min_window;
  usage.burst_ = replies_that_fit(limits_.max_reply_bytes);

  ++last_serial_;
  const std::string address = address_group(remote_host);
  return {connection.slot(), last_serial_, siphash13(limits_.hash_secret, std::as_bytes(std::span(address)))};
}

void ClientShares::remove(Connection& connection, std::int64_t now_ns) {
  if (connection.usage.has_slot_) slots_.remove(kind_of(connection.usage));
  memory_bytes_ -= std::exchange(connection.usage, {}).memory_bytes_;

  if (connection.requests.empty()) return;
  abandoned_ += connection.requests.count();
  abandoned_changed_ns_ = now_ns;
  end_requests(connection, connection.requests.count());
}

std::vector<Connection*> ClientShares::take_slot(Connection& connection) {
  ConnectionUsage& usage = connection.usage;
  if (std::exchange(usage.has_slot_, false)) slots_.remove(kind_of(usage));

  usage.uses_ = std::min<std::uint64_t>(usage.uses_, 1);  // A whole handshake is one use.
  usage.is_identified_ = connection.identity.is_authenticated();
  const ConnectionKind kind = kind_of(usage);
  std::vector<Connection*> victims;
  if (slots_.is_full_for(kind)) victims = slot_victims(kind);

  usage.has_slot_ = true;
  slots_.add(kind);
  return victims;
}

std::vector<Connection*> ClientShares::slot_victims(ConnectionKind kind) {
  std::vector<ConnectionHolder> holders;
  for (const Connection& connection : connections_.all()) {
    const ConnectionUsage& usage = connection.usage;
    if (!usage.has_slot_) continue;

    const auto [principal, address] = connection.identity.key();
    holders.push_back({{.id = connection.identity.origin().serial,
                        .source = principal != anonymous ? principal : address,
                        .uses = usage.uses_,
                        .last_use_ns = usage.last_use_ns_,
                        .is_reserved = connection.identity.is_reserved()},
                       kind_of(usage)});
  }

  const std::vector<std::uint64_t> serials = slots_.choose_victims(kind, holders);
  std::vector<Connection*> victims;
  for (Connection& connection : connections_.all())
    if (std::ranges::binary_search(serials, connection.identity.origin().serial)) victims.push_back(&connection);
  return victims;
}

[[gnu::noinline]] HolderRanking ClientShares::rank_holders() const {
  std::vector<Principal> principals;
  for (const Connection& connection : connections_.all())
    if (connection.usage.is_counted_) principals.push_back(connection.identity.key().first);
  std::ranges::sort(principals);
  HolderRanking ranking;
  for (auto first = principals.begin(); first != principals.end();) {
    const auto end = std::upper_bound(first, principals.end(), *first);
    ranking.add({*first, static_cast<std::uint64_t>(end - first)});
    first = end;
  }
  return ranking;
}

TurnTaker ClientShares::client_of(const Connection& connection) const {
  const auto [principal, address] = connection.identity.key();
  if (principal == anonymous) return {address, connection.identity.is_authenticated()};
  return {siphash13(limits_.hash_secret, std::as_bytes(std::span(&principal, 1))), true};
}

std::vector<Connection*> ClientShares::memory_victims(const std::function<std::int64_t(Connection&)>& stalled_ns) {
  std::vector<MemoryHolder> holders;
  std::size_t reserved_bytes = 0;
  std::size_t identified_bytes = 0;
  for (Connection& connection : connections_.all()) {
    if (!connection.usage.is_counted_) continue;
    if (connection.state() != nullptr) connection.state()->shrink();
    connection.session.shrink();
    measure(connection);
    holders.push_back({std::to_underlying(connection.route()), connection.usage.memory_bytes_, stalled_ns(connection)});
    if (connection.identity.is_reserved()) reserved_bytes += connection.usage.memory_bytes_;
    if (connection.identity.is_authenticated()) identified_bytes += connection.usage.memory_bytes_;
  }
  std::size_t limit_bytes = limits_.memory_bytes;
  const auto spare = [&](const auto& is_spared) {
    std::erase_if(holders, [&](const MemoryHolder& holder) {
      if (!is_spared(*connections_.find(RouteId{holder.id}))) return false;
      limit_bytes -= holder.bytes;
      return true;
    });
  };
  if (must_strangers_yield(identified_bytes, limit_bytes)) {
    spare([](const Connection& each) { return each.identity.is_authenticated(); });
  } else if (reserved_bytes <= limit_bytes / 2) {
    spare([](const Connection& each) { return each.identity.is_reserved(); });
  }

  // A client whose connections together use at most an equal share of the remaining memory loses none of them. Opening
  // more connections therefore does not increase a share.
  const auto spare_modest = [&](const auto& client_of_connection) {
    std::map<ClientKey, std::size_t> totals;
    for (const MemoryHolder& holder : holders)
      totals[client_of_connection(*connections_.find(RouteId{holder.id}))] += holder.bytes;
    const std::size_t share_bytes = limit_bytes / std::max<std::size_t>(totals.size(), 1);
    spare([&](const Connection& each) { return totals[client_of_connection(each)] <= share_bytes; });
  };
  // A stranger may have many addresses, so all addresses together first count as one client among the principals.
  spare_modest([](const Connection& each) { return ClientKey(each.identity.key().first, 0); });
  spare_modest([](const Connection& each) {
    const bool is_stranger = !each.identity.is_authenticated();
    return is_stranger ? ClientKey(anonymous, use_group(each.usage.uses_)) : each.identity.key();
  });
  spare_modest([](const Connection& each) { return each.identity.key(); });

  std::vector<Connection*> victims;
  for (const MemoryHolder& victim : choose_memory_victims(std::move(holders), limit_bytes))
    victims.push_back(connections_.find(RouteId{victim.id}));
  return victims;
}

std::uint32_t ClientShares::allowance(const Connection& connection, std::int64_t now_ns) {
  // abandoned_ counts the unanswered requests of closed connections, which still use up the shared limit. Some are
  // never answered, for example after a change of leader, so reset the count once it is unchanged for one second.
  if (now_ns - abandoned_changed_ns_ > 1'000'000'000) abandoned_ = 0;
  const auto used =
      static_cast<std::uint32_t>(std::min<std::uint64_t>(in_flight_ + abandoned_, limits_.shared_in_flight));
  return std::clamp(connection.requests.count() + limits_.shared_in_flight - used, connection.usage.window_,
                    connection.usage.burst_);
}

}  // namespace lockstep

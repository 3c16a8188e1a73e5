// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/connection.hpp"

#include <bit>

namespace lockstep {

ConnectionTable::ConnectionTable(std::uint32_t max_connections, RouteId base)
    : max_connections_(max_connections),
      base_(base),
      counter_(counter_of(base)),
      connections_(std::make_unique<Connection[]>(max_connections)),
      by_counter_(std::bit_ceil(std::size_t{max_connections} * 2)) {
  LOCKSTEP_ASSERT(max_connections != 0, "max_connections must be positive");
  free_.reserve(max_connections);
}

Connection* ConnectionTable::open(io::ConnectionId id, bool wants_seq) {
  if (count_ == max_connections_) return nullptr;
  Connection* connection = nullptr;
  if (free_.empty()) {
    connection = &connections_[used_++];
  } else {
    connection = free_.back();
    free_.pop_back();
  }

  const std::size_t mask = by_counter_.size() - 1;
  do counter_ = (counter_ + 1) & ~route_wants_seq;
  while (by_counter_[counter_ & mask] != nullptr || counter_ == 0);
  by_counter_[counter_ & mask] = connection;

  const std::uint32_t slot = network_slot(id);
  if (slot >= by_network_slot_.size()) by_network_slot_.resize(std::bit_ceil(std::size_t{slot} + 1));
  by_network_slot_[slot] = connection;

  const RouteId route = with_seq(with_counter(base_, counter_), wants_seq);
  *connection = Connection(id, route, static_cast<std::uint32_t>(connection - connections_.get()));
  ++count_;
  return connection;
}

Connection* ConnectionTable::find(io::ConnectionId id) {
  const std::uint32_t slot = network_slot(id);
  if (slot >= by_network_slot_.size()) return nullptr;
  Connection* const connection = by_network_slot_[slot];
  return connection != nullptr && connection->id() == id ? connection : nullptr;
}

Connection* ConnectionTable::find(RouteId route) {
  Connection* const connection = by_counter_[counter_of(route) & (by_counter_.size() - 1)];
  return connection != nullptr && connection->route() == route ? connection : nullptr;
}

void ConnectionTable::release(Connection& connection) {
  // The network may have given the slot of a disconnected client to a new one.
  if (Connection*& slot = by_network_slot_[network_slot(connection.id())]; slot == &connection) slot = nullptr;
  by_counter_[counter_of(connection.route()) & (by_counter_.size() - 1)] = nullptr;
  connection = Connection{};
  free_.push_back(&connection);
  --count_;
}

}  // namespace lockstep

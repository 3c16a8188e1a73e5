// SPDX-License-Identifier: Apache-2.0
#include "runtime/perimeter/connection.hpp"

#include <bit>

#include "lockstep/detail/assert.hpp"
#include "runtime/core/frames.hpp"
#include "runtime/perimeter/outbox.hpp"

namespace lockstep {

[[gnu::noinline]] void UnreadBytes::append(std::span<const std::byte> bytes, Outbox& pool) {
  constexpr std::size_t max_growth_bytes = 64U << 10U;
  if (buffers_.empty() || buffers_.back().capacity() - buffers_.back().size() < bytes.size()) {
    std::string& buffer = buffers_.emplace_back();
    pool.provide_buffer(buffer);
    buffer.reserve(std::max(bytes.size(), std::min(size_, max_growth_bytes)));
    memory_bytes_ += buffer.capacity();
  }
  buffers_.back().append(reinterpret_cast<const char*>(bytes.data()), bytes.size());
  size_ += bytes.size();
}

std::span<const std::byte> UnreadBytes::take(std::size_t max_bytes) {
  const std::string_view bytes = std::string_view(buffers_.front()).substr(taken_bytes_, max_bytes);
  taken_bytes_ += bytes.size();
  size_ -= bytes.size();
  return std::as_bytes(std::span(bytes));
}

[[gnu::noinline]] void UnreadBytes::release_taken(Outbox& pool) {
  if (buffers_.empty() || taken_bytes_ != buffers_.front().size()) return;
  memory_bytes_ -= buffers_.front().capacity();
  pool.release_buffer(buffers_.front());
  buffers_.erase(buffers_.begin());
  taken_bytes_ = 0;
}

[[gnu::noinline]] void UnreadBytes::clear(Outbox& pool) {
  for (std::string& buffer : buffers_) pool.release_buffer(buffer);
  *this = {};
}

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
  connection->id = id;
  connection->route = with_seq(with_counter(base_, counter_), wants_seq);
  ++count_;
  return connection;
}

Connection* ConnectionTable::find(io::ConnectionId id) {
  const std::uint32_t slot = network_slot(id);
  if (slot >= by_network_slot_.size()) return nullptr;
  Connection* const connection = by_network_slot_[slot];
  return connection != nullptr && connection->id == id ? connection : nullptr;
}

Connection* ConnectionTable::find(RouteId route) {
  Connection* const connection = by_counter_[counter_of(route) & (by_counter_.size() - 1)];
  return connection != nullptr && connection->route == route ? connection : nullptr;
}

void ConnectionTable::release(Connection& connection) {
  // The network may have given the slot of a disconnected client to a new one.
  if (Connection*& slot = by_network_slot_[network_slot(connection.id)]; slot == &connection) slot = nullptr;
  by_counter_[counter_of(connection.route) & (by_counter_.size() - 1)] = nullptr;
  connection = Connection{};
  free_.push_back(&connection);
  --count_;
}

}  // namespace lockstep

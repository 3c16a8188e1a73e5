// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Table of the connections of one Network. A ConnectionId combines a slot (an index into the table) with that slot's
/// generation. Releasing a slot increments its generation, which invalidates old ids. A slot whose generation counter
/// is exhausted is never reused. Only add() invalidates pointers to connections. Not thread-safe.
///
/// `Connection` is the backend's subclass of ConnectionBase.

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "runtime/io/network.hpp"
#include "runtime/io/receive_buffers.hpp"
#include "runtime/io/sockets.hpp"

namespace lockstep::io {

struct ConnectionBase {
  int fd = -1;  ///< The socket, or -1 if the slot is free.
  std::uint32_t generation = 1;
  bool paused = false;
  bool sending = false;             ///< A send is in flight.
  std::span<const std::byte> rest;  ///< Unsent bytes of the current send.
  HeldBuffers held;                 ///< Data received while paused, delivered on resume().
};

template <class Connection>
class ConnectionTable {
 public:
  explicit ConnectionTable(std::uint32_t limit) : limit_(limit) {}

  [[nodiscard]] bool full() const { return live_ == limit_; }
  [[nodiscard]] std::uint32_t live() const { return live_; }
  [[nodiscard]] std::uint32_t slots() const { return static_cast<std::uint32_t>(slots_.size()); }
  [[nodiscard]] Connection& at(std::uint32_t slot) { return slots_[slot]; }

  /// Returns the connection, or null if the id is stale or invalid.
  [[nodiscard]] Connection* find(ConnectionId id) {
    const std::uint32_t slot = slot_of(id);
    if (slot >= slots_.size()) return nullptr;
    Connection& connection = slots_[slot];
    const bool alive = connection.fd >= 0 && connection.generation == static_cast<std::uint64_t>(id) >> 32;
    return alive ? &connection : nullptr;
  }

  [[nodiscard]] int socket_of(ConnectionId id) { return find(id) != nullptr ? find(id)->fd : -1; }
  [[nodiscard]] Endpoints endpoints(ConnectionId id) {
    const Connection* const connection = find(id);
    return connection == nullptr ? Endpoints{} : endpoints_of(connection->fd);
  }

  [[nodiscard]] static std::uint32_t slot_of(ConnectionId id) { return static_cast<std::uint32_t>(id); }
  [[nodiscard]] ConnectionId id_of(std::uint32_t slot) const {
    return ConnectionId{std::uint64_t{slots_[slot].generation} << 32 | slot};
  }

  /// Allocates a slot for a socket. Requires !full().
  [[nodiscard]] std::uint32_t add(int fd) {
    ++live_;
    if (free_.empty()) {
      free_.push_back(slots());
      slots_.emplace_back();
      free_.reserve(slots_.capacity());
    }
    const std::uint32_t slot = free_.back();
    free_.pop_back();
    slots_[slot].fd = fd;
    return slot;
  }

  void release(std::uint32_t slot) {
    --live_;
    const std::uint32_t generation = slots_[slot].generation;
    slots_[slot] = Connection{};
    slots_[slot].generation = generation + 1;
    if (generation != last_generation) free_.push_back(slot);
  }

 private:
  static constexpr std::uint32_t last_generation = UINT32_MAX;

  const std::uint32_t limit_;
  std::uint32_t live_ = 0;
  std::vector<Connection> slots_;
  std::vector<std::uint32_t> free_;
};

}  // namespace lockstep::io

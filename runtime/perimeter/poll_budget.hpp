// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Bounds the work that clients cause in one poll, because the same thread may run Raft. Client I/O thread only.
///
/// The perimeter works in steps, such as one reply or a connection's turn with 8 KiB of input. It starts no step once
/// the budget is spent. The budget is measured with a clock, so a protocol need not know what its frames cost.

#include <array>
#include <cstddef>
#include <cstdint>

#include "base/clock.hpp"
#include "runtime/perimeter/connection.hpp"

namespace lockstep {

class PollBudget {
 public:
  struct Limits {
    Clock* clock = nullptr;  ///< If null, only `bytes` applies.
    std::int64_t time_ns = 1'000'000;
    /// Bounds the work that the steps leave to the kernel and to the sequencer, which the clock does not see.
    std::int64_t bytes = 512 << 10;
  };
  /// What a step on a connection counts for, in addition to its input.
  static constexpr std::size_t step_bytes = 1024;

  explicit PollBudget(const Limits& limits) : limits_(limits) {}

  /// Renews the budget at the monotonic time `now_ns`.
  void start(std::int64_t now_ns) {
    start_ns_ = now_ns;
    spent_bytes_ = 0;
    bytes_until_check_ = check_interval_bytes;
  }
  /// Stops counting the time that has passed since start().
  void restart_clock() {
    if (limits_.clock != nullptr) start_ns_ = limits_.clock->steady_ns();
  }
  /// Counts a finished step of this size. Returns true if another step may start.
  bool spend(std::size_t bytes) {
    bytes_until_check_ -= static_cast<std::int64_t>(bytes);
    return bytes_until_check_ >= 0 || check();
  }
  /// Reads the clock. Call after a step that may be slow although it is small. Returns true if another step may start.
  [[gnu::noinline]] bool check() {
    spent_bytes_ += check_interval_bytes - bytes_until_check_;
    const bool is_late = limits_.clock != nullptr && limits_.clock->steady_ns() - start_ns_ >= limits_.time_ns;
    bytes_until_check_ = is_late || spent_bytes_ >= limits_.bytes ? -1 : check_interval_bytes;
    return !is_spent();
  }
  [[nodiscard]] bool is_spent() const { return bytes_until_check_ < 0; }

 private:
  /// Small steps share a reading of the clock, and a lone request needs none.
  static constexpr std::int64_t check_interval_bytes = 4096;

  Limits limits_;
  std::int64_t start_ns_ = 0;
  std::int64_t spent_bytes_ = 0;  ///< Up to the latest check.
  std::int64_t bytes_until_check_ = check_interval_bytes;
};

/// The connections whose input waits for the budget. Clients take turns, and so do the connections of each client, so
/// more connections do not give a client more time. Clients are hashed to a fixed number of queues (McKenney,
/// "Stochastic Fairness Queueing", INFOCOM 1990). A stranger may have many addresses, so all connections that have not
/// authenticated share every second turn. Never allocates.
class TurnQueue {
 public:
  [[nodiscard]] bool empty() const { return size_ == 0; }

  /// Adds a connection that is not in the queue. Clients must be unable to choose `client_hash`.
  void push(Connection& connection, std::uint64_t client_hash) {
    const std::uint32_t first = connection.authenticated ? 0 : clients_per_group;
    connection.turn_queue = first + static_cast<std::uint32_t>(client_hash % clients_per_group);
    Client& client = clients_[connection.turn_queue];
    if (client.current == nullptr) link_last(group_of(connection), client);
    link_last(client.current, connection);
    ++size_;
  }
  void remove(Connection& connection) {
    Client& client = clients_[connection.turn_queue];
    unlink(client.current, connection);
    if (client.current == nullptr) unlink(group_of(connection), client);
    --size_;
  }

  /// Returns the next connection of the current client, and leaves it in the queue. The queue must not be empty.
  [[nodiscard]] Connection& next() {
    if (groups_[group_] == nullptr) group_ ^= 1U;
    served_ = groups_[group_];
    Connection& connection = *served_->current;
    served_->current = connection.turn.next;
    return connection;
  }
  /// Moves the current client to the back if it has had a turn, and goes on with the other group.
  void change_client() {
    if (served_ != nullptr && served_ == groups_[group_]) groups_[group_] = served_->turn.next;
    group_ ^= 1U;
  }

 private:
  struct Client {
    RingLink<Client> turn;
    Connection* current = nullptr;
  };
  static constexpr std::uint32_t clients_per_group = 1024;

  Client*& group_of(const Connection& connection) { return groups_[connection.turn_queue / clients_per_group]; }

  template <class Entry>
  static void link_last(Entry*& first, Entry& entry) {
    entry.turn = first != nullptr ? RingLink<Entry>{first->turn.previous, first} : RingLink<Entry>{&entry, &entry};
    entry.turn.previous->turn.next = &entry;
    entry.turn.next->turn.previous = &entry;
    if (first == nullptr) first = &entry;
  }
  template <class Entry>
  static void unlink(Entry*& first, Entry& entry) {
    if (first == &entry) first = entry.turn.next != &entry ? entry.turn.next : nullptr;
    entry.turn.previous->turn.next = entry.turn.next;
    entry.turn.next->turn.previous = entry.turn.previous;
    entry.turn = {};
  }

  std::size_t size_ = 0;
  std::array<Client*, 2> groups_ = {};  ///< The current one of the authenticated clients, and of the others.
  std::size_t group_ = 0;
  Client* served_ = nullptr;
  std::array<Client, std::size_t{2} * clients_per_group> clients_ = {};
};

}  // namespace lockstep

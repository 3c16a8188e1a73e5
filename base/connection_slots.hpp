// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Limits the connections of a port. Every listener chooses its victims here: the client ports, a forwarding follower,
/// the peer port, and the admin and monitoring ports.
///
/// A connection is a *stranger* until its other end has proved who it is. One rule protects the others: **a connection
/// displaces only connections of its own kind.** A stranger therefore never causes the eviction of an identified
/// connection, whatever their addresses are. Each new client starts as a stranger, so strangers have a few slots beyond
/// the limit, and identified connections cannot keep a new client out either.
///
/// The caller closes the victims.

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <vector>

#include "base/eviction.hpp"

namespace lockstep {

enum class ConnectionKind : std::uint8_t { stranger, identified };

struct ConnectionHolder {
  SlotHolder usage;
  ConnectionKind kind = ConnectionKind::stranger;
};

/// Returns what an input adds to the SlotHolder::uses of a stranger. A flood may share a new client's address, and then
/// only their input tells them apart. Strangers in one use_group() share their slots, their memory and their turns.
[[nodiscard]] constexpr std::uint64_t uses_of_input(std::size_t bytes) {
  return 1 + bytes / 16;
}

/// Returns the sorted ids of the connections to close, so that another one of this kind fits. The result may be empty.
/// A large table gives several victims, because listing it is slow. Holders with SlotHolder::is_reserved are spared
/// while there are at most `reserved`.
[[nodiscard]] std::vector<std::uint64_t> choose_connection_victims(ConnectionKind kind,
                                                                   const std::vector<ConnectionHolder>& holders,
                                                                   std::uint32_t reserved = 0);

/// Counts the connections of a client port. Each object belongs to one thread, and several can share one limit.
class ConnectionSlots {
 public:
  /// The most slots that strangers have beyond Limits::max_connections, on each thread.
  static constexpr std::uint32_t max_extra_slots = 32;

  /// The slots that are taken on all threads. Relaxed, because they guard no data.
  struct Totals {
    std::atomic<std::uint32_t> all = 0;
    std::atomic<std::uint32_t> identified = 0;
  };

  struct Limits {
    std::uint32_t max_connections = UINT32_MAX;  ///< Of all threads together.
    /// This many slots always count as taken in `totals`, so that the clients of other threads cannot take them.
    std::uint32_t guaranteed_connections = 0;
    /// Holders with SlotHolder::is_reserved are not evicted while this thread has at most this many.
    std::uint32_t reserved_connections = 0;
    std::shared_ptr<Totals> totals = std::make_shared<Totals>();
  };

  explicit ConnectionSlots(Limits limits);

  /// Returns the Limits::guaranteed_connections of each of several threads. A thread can evict only its own
  /// connections, and a client can choose its thread by trying source ports. The guarantee is therefore an equal share,
  /// less four standard deviations of the kernel's random assignment.
  [[nodiscard]] static std::uint32_t guarantee_of(std::uint32_t max_connections, std::uint32_t threads);

  void add(ConnectionKind kind);
  void remove(ConnectionKind kind);

  /// Returns true if another connection of this kind needs an eviction.
  [[nodiscard]] bool is_full_for(ConnectionKind kind) const;
  /// `holders` lists this thread's connections. The other threads may have most of the node's, so the reserve does not
  /// depend on this thread's total.
  [[nodiscard]] std::vector<std::uint64_t> choose_victims(ConnectionKind kind,
                                                          const std::vector<ConnectionHolder>& holders) const {
    return choose_connection_victims(kind, holders, limits_.reserved_connections);
  }

 private:
  Limits limits_;
  std::uint32_t all_ = 0;
  std::uint32_t identified_ = 0;
};

/// Returns true if a shortage of buffer memory may close only strangers. The last eighth of the limit is for the
/// handshakes of new clients.
[[nodiscard]] constexpr bool must_strangers_yield(std::size_t identified_bytes, std::size_t limit_bytes) {
  return identified_bytes <= limit_bytes / 8 * 7;
}

}  // namespace lockstep

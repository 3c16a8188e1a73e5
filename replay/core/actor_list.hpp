// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Puts actors in the order of their addresses. Snapshots and replays list their actors in no particular order, and
/// there can be millions. Not thread-safe.

#include <cstdint>
#include <functional>
#include <optional>
#include <vector>

#include "lockstep/address.hpp"
#include "runtime/executor/snapshots/stored_actors.hpp"

namespace lockstep {

using ActorVisitor = std::function<void(const ActorSummary&)>;
/// Calls its argument for each actor of a state.
using ActorScan = std::function<void(const ActorVisitor&)>;

/// Collects the lowest addresses. Holds at most twice as many as it keeps, in 16 bytes each plus any string key.
class ActorList {
 public:
  /// Keeps the `limit` lowest of the added addresses.
  explicit ActorList(std::uint64_t limit = UINT64_MAX) : limit_(limit) {}

  /// Only a list without a limit may get an address twice.
  void add(const Address& actor);
  /// Removes the `skipped` lowest addresses, sorts the others and removes duplicates. Call once, after the last add().
  void sort(std::uint64_t skipped = 0);

  [[nodiscard]] std::size_t size() const { return entries_.size(); }
  [[nodiscard]] Address operator[](std::size_t index) const;

 private:
  struct Entry {
    std::uint32_t type;
    std::uint32_t string_key;  ///< An index of string_keys_.
    std::uint64_t key;
  };

  [[nodiscard]] bool precedes(const Entry& a, const Entry& b) const;
  void move_lowest_to_front(std::size_t count);
  void trim();

  std::uint64_t limit_;
  std::vector<Entry> entries_;
  std::vector<StringKey> string_keys_{StringKey()};  // All integer keys share the first.
  std::optional<Address> lowest_dropped_;
};

/// Returns the sorted actors that only one state has, or whose digests differ. Scans each state twice, and needs 8
/// bytes for each actor of each.
[[nodiscard]] ActorList actors_with_different_digests(const ActorScan& left, const ActorScan& right);

}  // namespace lockstep

// SPDX-License-Identifier: Apache-2.0
#pragma once

/// IndexEntries holds the entries of one executor's actors in the Indexes of their types (lockstep/actor_index.hpp).
/// An entry is the SortKey of an actor's committed fields and of its key. Only the executor's thread may use this
/// object, or a global query while that executor is stopped.

#include <cstddef>
#include <cstdint>
#include <map>
#include <string>
#include <string_view>

#include "lockstep/actor_index.hpp"
#include "runtime/executor/indexes/sorted_strings.hpp"
#include "runtime/executor/indexes/string_sorter.hpp"
#include "runtime/executor/shard.hpp"

namespace lockstep {

class IndexEntries {
 public:
  void add(const Actor& actor);
  /// Like add(), but the entries appear only at end_bulk_load(). The indexes must be empty until then.
  void add_in_bulk(const Actor& actor);
  void end_bulk_load();
  void remove(const Actor& actor);
  /// Moves an actor's entries from the values in its undo log to the current ones. Call just before its commit.
  void update(const Actor& actor);

  /// Implements IndexSource::next().
  [[nodiscard]] std::string_view next(detail::IndexId index, std::string_view from, bool is_inclusive) const;
  /// Returns true if each index of the actor's type has the entry for its current values.
  [[nodiscard]] bool contains(const Actor& actor) const;
  [[nodiscard]] std::size_t size() const;

 private:
  [[nodiscard]] std::string_view entry_of(const Actor& actor, std::uint32_t index) const;

  std::map<detail::IndexId, SortedStrings> indexes_;
  std::map<detail::IndexId, StringSorter> unsorted_;
  // Scratch space.
  mutable detail::SortKey entry_;
  detail::SortKey old_entry_;
  std::string old_text_;
};

}  // namespace lockstep

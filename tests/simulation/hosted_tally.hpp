// SPDX-License-Identifier: Apache-2.0
#pragma once

/// A hosted object whose save is incomplete and whose results depend on the release, and its oracle. The oracle's
/// fields are ordinary state, so they are undone, stored and migrated without the code for hosted objects.

#include <cstdint>
#include <list>
#include <map>
#include <string>

#include "lockstep/actor.hpp"

namespace lockstep::linked_groups {

/// Counts what has happened to the tallies of all nodes and replays. No result depends on it.
inline std::map<std::string, std::int64_t> tally_coverage;

struct TallyEntry {
  std::uint64_t value = 0;
};

template <std::uint32_t Release>
struct Tally {
  using Saved = Vector<std::uint64_t>;
  using Changes = lockstep::Changes<TallyEntry>;
  static constexpr std::uint32_t changes_per_save = 7;
  static inline std::int64_t applied = 0;
  static inline std::int64_t destroyed = 0;

  std::uint64_t digest = 0;
  std::list<std::uint64_t> recent;  ///< Not saved, although the digest depends on it.

  explicit Tally(const Saved& saved) : digest(saved.empty() ? 0 : saved.back()) {}
  ~Tally() { ++destroyed; }
  void save(Saved& saved) const { saved.push_back(digest); }
  void apply(const TallyEntry& entry) {
    ++applied;
    recent.push_back(entry.value);
    digest = 31 * digest + Release * entry.value + recent.front();
  }
  [[nodiscard]] std::uint64_t checksum() const { return digest; }
};

template <std::uint32_t Release>
struct CheckedTally {
  Hosted<Tally<Release>> object;
  bool is_used = false;
  // These three fields describe the object after the last change that was not undone.
  std::uint32_t release = Release;
  std::uint64_t digest = 0;
  std::uint64_t unsaved = 0;
  std::int64_t wrong_tallies = 0;
  std::int64_t early_saves = 0;  ///< Only an operator's command or a clean stop may cause one.

  void add(Context& cx, std::uint64_t value) {
    if (!is_used) return;
    check(rebuilt());
    object.apply(cx, TallyEntry{value});
    release = Release;
    digest = object->digest;
    unsaved = object->recent.size();
  }
  void cover(const char* event) const {
    if (is_used) ++tally_coverage[event];
  }

 private:
  using Object = Tally<Release>;

  [[nodiscard]] const Object& rebuilt() const {
    const std::int64_t applied = Object::applied;
    const std::int64_t destroyed = Object::destroyed;
    const Object& tally = *object;
    if (Object::applied != applied) cover(Object::destroyed == destroyed ? "tallies_loaded" : "tallies_undone");
    return tally;
  }

  void check(const Object& tally) {
    // A transaction can make one more change before the save.
    if (tally.digest != digest || tally.recent.size() > Object::changes_per_save) ++wrong_tallies;
    if (!tally.recent.empty()) {
      if (tally.recent.size() != unsaved || release != Release) ++wrong_tallies;
    } else if (unsaved >= Object::changes_per_save) {
      cover("tallies_saved");
    } else if (unsaved != 0) {
      ++early_saves;
      if (release != Release) cover("tallies_upgraded");
    }
  }
};

}  // namespace lockstep::linked_groups

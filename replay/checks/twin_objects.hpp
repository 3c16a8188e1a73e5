// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Tests save() and undo() of a hosted class on a *twin*: a second object that must behave like the live one, although
/// it has another history. Only one of the two has gone through the latest save and load, or through an undo().
///
/// The live objects and the state do not change. Call between handlers. Not thread-safe.

#include <cstdint>
#include <map>
#include <string>
#include <utility>
#include <vector>

#include "runtime/executor/hosted/aside_saver.hpp"

namespace lockstep {

class TwinObjects {
 public:
  /// Runs the changes since the last call on the twin, and compares it with the live object. Then saves that object,
  /// loads the next twin, and compares again. Returns the first difference, or "".
  [[nodiscard]] std::string check_save(const Actor& actor, const detail::HostedField& field);
  /// Applies the newest changes to a twin, undoes them, and applies them again. Returns the first difference, or "".
  [[nodiscard]] std::string check_undo(const Actor& actor, const detail::HostedField& field);
  /// Makes the twin the object that a real save does not leave: the old one, or the new one if the save is exact. Call
  /// directly after check_save().
  void before_save(const Actor& actor, const detail::HostedField& field);
  void forget(const Actor& actor);

 private:
  /// Bounds the memory of a run with many actors.
  static constexpr std::size_t max_twins = 4096;

  struct Twin {
    explicit Twin(const detail::HostedField& field) : copy(*field.type, field.arena_offset()) {}

    std::vector<std::byte> image;  // A faulty class may keep a view into its saved form.
    detail::LiveObject copy;
    std::uint64_t saved_version = 0;  // Of the saved form in the state.
  };

  [[nodiscard]] std::string compare(const Actor& actor, const detail::HostedField& field, AsideSaver::Image expected,
                                    const Twin& twin, const char* event);

  std::map<std::pair<Address, std::uint32_t>, Twin> twins_;
  AsideSaver expected_saver_;
  AsideSaver twin_saver_;
};

}  // namespace lockstep

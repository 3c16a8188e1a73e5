// SPDX-License-Identifier: Apache-2.0

/// Replaces the Symbolizer in the cross-compiled replay_probe, which has no libdw. Backtraces then show only addresses.

#include <fmt/format.h>

#include "runtime/crash/symbolizer.hpp"

namespace lockstep {

std::string SourceFrame::text() const {
  return function;
}

bool SourceFrame::is_library() const {
  return true;
}

bool SourceFrame::is_user_code() const {
  return false;
}

std::string qualified_name(std::string_view function) {
  return std::string(function);
}

bool names_host_function(std::string_view) {
  return false;
}

struct Symbolizer::Index {};

Symbolizer::Symbolizer() = default;
Symbolizer::~Symbolizer() = default;

std::vector<SourceFrame> Symbolizer::frames(std::uintptr_t) {
  return {{.function = "??"}};
}

std::string Symbolizer::object_position(std::uintptr_t address) const {
  return fmt::format("{:#x}", address);
}

}  // namespace lockstep

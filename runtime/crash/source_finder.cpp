// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/source_finder.hpp"

#include <fmt/format.h>

#include <algorithm>
#include <array>

#include "runtime/crash/backtrace.hpp"
#include "runtime/crash/symbolizer.hpp"

namespace lockstep {
namespace {

constexpr std::string_view unknown_source = "unknown";

/// Returns true if a function that has no debug information may contain the user's code. A template of the SDK may have
/// inlined a handler.
bool may_contain_user_code(const SourceFrame& frame) {
  const bool is_template = frame.function.find('<') < frame.function.find('(') || frame.function.starts_with("_Z");
  return !frame.is_library() || is_template;
}

std::string source_of(const SourceFrame& frame) {
  // The optimiser gives line 0 to an instruction that several lines share.
  if (frame.line == 0) return fmt::format("{}, in {}()", frame.file, qualified_name(frame.function));
  return fmt::format("{}:{}", frame.file, frame.line);
}

}  // namespace

bool is_outside_handler(std::string_view function) {
  static constexpr std::array classes{"lockstep::ActorHost::", "lockstep::Executor::", "lockstep::InvocationMonitor::",
                                      "lockstep::QueryRunner::", "lockstep::QueryServer::"};
  const std::string name = qualified_name(function);
  return std::ranges::any_of(classes, [&](const char* prefix) { return name.starts_with(prefix); });
}

std::string source_suffix(std::string_view source) {
  if (source.empty()) return {};
  if (source == unknown_source) return "; compile with -g to see the source line";
  return fmt::format("; at {}", source);
}

SourceFinder::SourceFinder() = default;
SourceFinder::~SourceFinder() = default;

std::string SourceFinder::find(std::span<const std::uintptr_t> stack) {
  bool lacks_debug_info = false;
  for (const std::uintptr_t address : stack) {
    const Site& site = site_at(address);
    if (!site.source.empty()) return site.source;
    if (site.is_outside_handler) break;
    if (site.lacks_debug_info) lacks_debug_info = true;
  }
  return std::string(lacks_debug_info ? unknown_source : "");
}

void SourceFinder::release_debug_info() {
  symbolizer_.reset();
}

const SourceFinder::Site& SourceFinder::site_at(std::uintptr_t address) {
  if (const auto known = sites_.find(address); known != sites_.end()) return known->second;
  if (symbolizer_ == nullptr) symbolizer_ = std::make_unique<Symbolizer>();

  Site site;
  for (const SourceFrame& frame : symbolizer_->frames(address)) {
    if (frame.is_user_code()) {
      site.source = source_of(frame);
      break;
    }
    site.is_outside_handler = is_outside_handler(frame.function);
    if (site.is_outside_handler) break;
    site.lacks_debug_info = frame.file.empty() && is_in_executable(address) && may_contain_user_code(frame);
  }
  return sites_.emplace(address, std::move(site)).first->second;
}

}  // namespace lockstep

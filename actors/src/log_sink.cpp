// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/log_sink.hpp"

#include <algorithm>

#include "actors/src/trap_landing.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

void LogLine::append(fmt::string_view format, fmt::format_args args) {
  const std::size_t available = max_log_line_bytes - 1 - size_;
  const auto write = [&] { finish_text(fmt::vformat_to_n(bytes_.data() + size_, available, format, args).size); };
  // Only some members format the line, so no failure here may become the handler's.
  sigjmp_buf* const handler_landing = TrapLanding::current;
  const TrapError handler_trap = detail::first_trap;
  bool is_written = false;
  try {
    is_written = run_with_landing(write);
  } catch (...) {  // NOLINT(bugprone-empty-catch)
  }
  detail::first_trap = handler_trap;
  TrapLanding::set(handler_landing);
  if (!is_written) finish_text(fmt::format_to_n(bytes_.data() + size_, available, "(formatting failed)").size);
}

/// Replaces control characters in the text just appended and adds "..." if it was cut. `bytes` is its uncut size.
void LogLine::finish_text(std::size_t bytes) {
  constexpr std::string_view ellipsis = "...";
  const std::size_t end = std::min(size_ + bytes, max_log_line_bytes - 1);
  std::replace_if(
      bytes_.begin() + static_cast<std::ptrdiff_t>(size_), bytes_.begin() + static_cast<std::ptrdiff_t>(end),
      [](char byte) { return static_cast<unsigned char>(byte) < ' ' || byte == '\x7f'; }, ' ');
  if (end != size_ + bytes)
    std::ranges::copy(ellipsis, bytes_.begin() + static_cast<std::ptrdiff_t>(end - ellipsis.size()));
  size_ = end;
}

}  // namespace lockstep

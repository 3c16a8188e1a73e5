// SPDX-License-Identifier: Apache-2.0
#include "lockstep/detail/log_sink.hpp"

#include <algorithm>

#include "actors/src/trap_landing.hpp"
#include "base/text.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {

LogLine::LogLine(std::uint64_t seq, const char* actor_name, const Address& actor) {
  add("{} {}/{} ", seq, actor_name, detail::PrintedKey(actor).view());
}

void LogLine::append(fmt::string_view format, fmt::format_args args) {
  const std::span<char> available(bytes_.data() + size_, max_log_line_bytes - 1 - size_);
  const auto write = [&] { finish_text(vformat_into(available, format, args)); };
  // Only some members may format the line, so no failure here may become the handler's.
  sigjmp_buf* const handler_landing = TrapLanding::current;
  const TrapError handler_trap = detail::first_trap;
  bool is_written = false;
  try {
    is_written = run_with_landing(write);
  } catch (...) {
  }
  detail::first_trap = handler_trap;
  TrapLanding::set(handler_landing);
  if (!is_written) finish_text(vformat_into(available, "(formatting failed)", {}));
}

/// Replaces control characters in the text just appended and adds "..." if it was cut. `bytes` is its uncut size.
void LogLine::finish_text(std::size_t bytes) {
  constexpr std::string_view ellipsis = "...";
  const std::size_t end = std::min(size_ + bytes, max_log_line_bytes - 1);
  blank_controls({bytes_.data() + size_, end - size_});
  if (end != size_ + bytes)
    std::ranges::copy(ellipsis, bytes_.begin() + static_cast<std::ptrdiff_t>(end - ellipsis.size()));
  size_ = end;
}

}  // namespace lockstep

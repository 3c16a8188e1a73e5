// SPDX-License-Identifier: Apache-2.0
#include "tools/cli/progress.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <cstdio>
#include <utility>

#include "base/clock.hpp"
#include "base/json_text.hpp"
#include "base/text.hpp"
#include "tools/cli/output.hpp"
#include "tools/console/command_process.hpp"

namespace lockstep {
namespace {

constexpr std::int64_t draw_every_ns = 100'000'000;

}  // namespace

Progress::Progress(std::string verb, std::string unit, std::uint64_t total)
    : verb_(std::move(verb)),
      unit_(std::move(unit)),
      total_(total),
      terminal_(isatty(STDERR_FILENO) == 1),
      prints_json_(console::is_command_process()),
      started_ns_(SystemClock{}.steady_ns()),
      next_draw_ns_(started_ns_ + draw_every_ns) {}

Progress::~Progress() {
  finish();
}

void Progress::update(std::uint64_t done) {
  if (!terminal_ && !prints_json_) return;
  const std::int64_t now_ns = SystemClock{}.steady_ns();
  if (now_ns < next_draw_ns_) return;
  next_draw_ns_ = now_ns + draw_every_ns;
  if (!prints_json_) return draw(done, now_ns);
  fmt::print(stderr, "{}\n",
             json_object_text({{"verb", verb_}, {"done", done}, {"total", total_}, {"type", "progress"}}));
}

void Progress::draw(std::uint64_t done, std::int64_t now_ns) {
  const double seconds = static_cast<double>(now_ns - started_ns_) / 1e9;
  const double rate = static_cast<double>(done) / std::max(seconds, 1e-9);
  std::string line = fmt::format("{} ", verb_);
  if (total_ > 0) {
    constexpr std::size_t width = 32;
    const double share = std::min(1.0, static_cast<double>(done) / static_cast<double>(total_));
    const auto filled = static_cast<std::size_t>(share * width);
    for (std::size_t i = 0; i < width; ++i) line += i < filled ? "━" : "─";
    const double left = static_cast<double>(total_ - std::min(done, total_)) / std::max(rate, 1e-9);
    line += fmt::format(" {:3.0f}%  {}/{} {}  {}  ETA {:.0f} s", share * 100, with_separators(done),
                        with_separators(total_), unit_, per_second_text(rate), left);
  } else {
    line += fmt::format("{} {}  {}", with_separators(done), unit_, per_second_text(rate));
  }
  fmt::print(stderr, "\r\x1b[K{}", line);
  std::fflush(stderr);
  drawn_ = true;
}

void Progress::finish() {
  if (!drawn_) return;
  drawn_ = false;
  fmt::print(stderr, "\r\x1b[K");
  std::fflush(stderr);
}

void WaitNotice::update(std::string_view problems) {
  constexpr std::int64_t first_delay_ns = 1'000'000'000;
  constexpr std::int64_t interval_ns = 5'000'000'000;
  if (problems.empty()) {
    *this = {};
    return;
  }

  const std::int64_t now_ns = SystemClock{}.steady_ns();
  if (next_print_ns_ == 0) next_print_ns_ = now_ns + first_delay_ns;
  if (now_ns < next_print_ns_ || problems == printed_) return;

  next_print_ns_ = now_ns + interval_ns;
  printed_ = problems;
  const char* const erase_bar = isatty(STDERR_FILENO) == 1 ? "\r\x1b[K" : "";
  fmt::print(stderr, "{}waiting for a member that can serve: {}\n", erase_bar, problems);
}

Result<void> fetch_with_progress(std::string& data, const BackupPart& part) {
  Progress progress("fetching", "bytes", 0);
  return fetch_if_backup(data, part, [&](std::uint64_t bytes) { progress.update(bytes); });
}

}  // namespace lockstep

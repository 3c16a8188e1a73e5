// SPDX-License-Identifier: Apache-2.0
#include "server/host/memory_monitor.hpp"

#include <fmt/format.h>
#include <unistd.h>

#include <algorithm>
#include <chrono>
#include <csignal>
#include <cstdio>
#include <fstream>
#include <thread>

#include "base/child_process.hpp"
#include "base/exit_code.hpp"
#include "base/log.hpp"
#include "runtime/io/text_files.hpp"

namespace lockstep {
namespace {

/// Returns how long a process may wait between two measurements without using up `spare_bytes`.
std::chrono::milliseconds measuring_interval(std::uint64_t spare_bytes) {
  constexpr std::uint64_t fastest_bytes_per_ms = 8 << 20;
  return std::chrono::milliseconds(std::clamp<std::uint64_t>(spare_bytes / fastest_bytes_per_ms, 1, 1000));
}

bool has_serving_node(const std::string& cgroup) {
  std::ifstream processes(cgroup + "/cgroup.procs");
  for (std::string process; processes >> process;) {
    std::ifstream words("/proc/" + process + "/cmdline");
    std::string program, command;
    std::getline(words, program, '\0');
    std::getline(words, command, '\0');
    if (command == "serve") return true;
  }
  return false;
}

[[noreturn]] void exit_before_memory_runs_out(std::uint64_t initial_bytes) {
  constexpr std::uint64_t small_command_bytes = 8 << 20;  // `cluster status` must work on a full node.
  for (;;) {
    const MemoryUse use = read_memory_use();
    const std::uint64_t highest_bytes = std::max(use.safe_bytes(), initial_bytes + small_command_bytes);
    if (use.used_bytes > highest_bytes) break;
    std::this_thread::sleep_for(measuring_interval(highest_bytes - use.used_bytes));
  }
  std::fputs(
      "error: this process shares a cgroup with a node, and their memory is nearly full; raise the memory limit\n",
      stderr);
  ::_exit(static_cast<int>(ExitCode::system_error));
}

}  // namespace

std::uint64_t MemoryBudget::write_limit_bytes() const {
  const std::uint64_t in_flight_bytes = std::min<std::uint64_t>(use.limit_bytes / 8, 32 << 20);
  return use.safe_bytes() - std::min(use.safe_bytes(), in_flight_bytes + reserved_bytes);
}

std::uint64_t MemoryBudget::spare_bytes() const {
  return write_limit_bytes() - std::min(write_limit_bytes(), use.used_bytes);
}

std::uint64_t MemoryBudget::user_reply_limit_bytes() const {
  return std::max<std::uint64_t>(spare_bytes() / 4 + user_reply_bytes / 2, 1U << 20U);
}

Result<void> MemoryBudget::require(std::uint64_t bytes, std::string_view purpose) const {
  if (bytes <= spare_bytes()) return {};
  return fail(
      ErrorCode::full,
      fmt::format(
          "{} needs {} MiB of memory, but the node uses {} of {} MiB and can spare {} MiB; raise its memory limit",
          purpose, bytes >> 20, use.used_bytes >> 20, use.limit_bytes >> 20, spare_bytes() >> 20));
}

void MemoryMonitor::poll(std::int64_t now_ns) {
  if (now_ns < next_poll_ns_) return;
  const MemoryBudget now = budget();
  next_poll_ns_ = now_ns + std::chrono::nanoseconds(measuring_interval(now.spare_bytes())).count();
  user_reply_limit_bytes_.store(now.user_reply_limit_bytes(), std::memory_order_relaxed);
  const std::uint64_t used_mib = now.use.used_bytes >> 20;
  const std::uint64_t limit_mib = now.use.limit_bytes >> 20;
  const auto has_reached = [&](std::uint64_t percent) {
    return now.use.used_bytes >= now.write_limit_bytes() / 100 * percent;
  };

  const bool was_low = is_low_;
  is_low_ = has_reached(was_low ? 70 : 80);
  if (is_low_ && !was_low)
    log(LogLevel::warning, "memory",
        "memory is running low: {} of {} MiB are in use, and requests are rejected at {} MiB; raise the memory limit",
        used_mib, limit_mib, now.write_limit_bytes() >> 20);

  const bool was_full = is_full();
  is_full_.store(has_reached(was_full ? 97 : 100), std::memory_order_relaxed);
  if (is_full() && !was_full)
    log(LogLevel::error, "memory",
        "memory is full: {} of {} MiB are in use, and the rest is reserved; requests are rejected, but queries are "
        "served; "
        "raise the memory limit, and requests resume without a restart",
        used_mib, limit_mib);
  if (was_full && !is_full())
    log(LogLevel::info, "memory", "memory is available again: {} of {} MiB are in use", used_mib, limit_mib);
}

void yield_memory_to_nodes() {
  std::vector<std::string> cgroups = cgroup_directories("/proc/self");
  std::erase_if(cgroups,
                [](const std::string& cgroup) { return ::access((cgroup + "/memory.stat").c_str(), F_OK) != 0; });
  if (cgroups.empty() || !has_serving_node(cgroups.front())) return;
  become_first_oom_victim();
  const auto dies_whole = [](const std::string& cgroup) { return io::number_in(cgroup + "/memory.oom.group") == 1; };
  if (std::ranges::none_of(cgroups, dies_whole)) return;
  // The thread must not take the signals that the command waits for.
  sigset_t all, before;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  std::thread(exit_before_memory_runs_out, read_memory_use().used_bytes).detach();
  pthread_sigmask(SIG_SETMASK, &before, nullptr);
}

}  // namespace lockstep

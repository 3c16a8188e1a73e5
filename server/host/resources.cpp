// SPDX-License-Identifier: Apache-2.0
#include "server/host/resources.hpp"

#include <malloc.h>
#include <pthread.h>
#include <sys/resource.h>

#include <algorithm>
#include <csignal>
#include <future>
#include <system_error>
#include <thread>

#include "base/log.hpp"
#include "base/text.hpp"
#include "runtime/log/log_writer.hpp"
#include "runtime/memory/region.hpp"
#include "server/config/client_ports.hpp"
#include "server/config/thread_layout.hpp"

namespace lockstep {
namespace {

constexpr std::size_t min_stack_bytes = 8 << 20;

/// Raises a soft limit towards `wanted` and returns the resulting limit.
rlim_t raise_soft_limit(int resource, rlim_t wanted) {
  rlimit limit{};
  ::getrlimit(resource, &limit);
  const rlimit raised{std::clamp(wanted, limit.rlim_cur, limit.rlim_max), limit.rlim_max};
  return ::setrlimit(resource, &raised) == 0 ? raised.rlim_cur : limit.rlim_cur;
}

void raise_thread_stack_size() {
  pthread_attr_t attributes;
  if (pthread_getattr_default_np(&attributes) != 0) return;
  std::size_t bytes = 0;
  pthread_attr_getstacksize(&attributes, &bytes);
  pthread_attr_setstacksize(&attributes, std::max(bytes, min_stack_bytes));
  pthread_setattr_default_np(&attributes);
  pthread_attr_destroy(&attributes);
}

/// Runs `command` on a new thread and waits for it. The calling thread blocks all signals, so that they are delivered
/// to the new thread.
int run_on_new_thread(const std::function<int()>& command) {
  sigset_t all, before;
  sigfillset(&all);
  pthread_sigmask(SIG_SETMASK, &all, &before);
  const auto run = [&] {
    pthread_sigmask(SIG_SETMASK, &before, nullptr);
    return command();
  };
  return std::async(std::launch::async, run).get();
}

template <class Number>
void lower_setting(Number& setting, std::uint64_t highest, const char* key, const char* limit) {
  if (setting <= highest) return;
  log(LogLevel::warning, "host", "{} is lowered from {} to {} to fit the {}", key, setting, highest, limit);
  setting = static_cast<Number>(highest);
}

/// Lowers max_connections so that enough file descriptors remain for the journal, the peers and the HTTP servers.
Result<void> fit_open_files(NodeConfig& config, std::uint64_t limit) {
  const std::uint64_t needed = 120 + 8ULL * config.perimeters;
  if (limit < needed)
    return fail(ErrorCode::usage,
                fmt::format("the limit of {} open files is too low; raise ulimit -n to at least {}", limit, needed));
  const std::uint64_t reserved = std::min<std::uint64_t>(limit - limit / 4, 448 + 200ULL * config.perimeters);
  const std::uint64_t sockets_per_client = may_forward(config) ? 2 : 1;
  lower_setting(config.max_connections, (limit - reserved) / sockets_per_client, "[limits] max_connections",
                "limit on open files (ulimit -n)");
  return {};
}

Result<void> fit_file_size(NodeConfig& config, std::uint64_t limit) {
  constexpr std::uint64_t min_segment_bytes = 16 << 20;
  if (limit < min_segment_bytes)
    return fail(
        ErrorCode::usage,
        fmt::format("the file size limit of {} bytes is below the smallest journal segment, 16 MiB; raise ulimit -f",
                    limit));
  lower_setting(config.segment_bytes, limit - limit % 4096, "[journal] segment_bytes", "file size limit (ulimit -f)");
  return {};
}

/// Checks that `count` threads can run, by starting them. Reading the limit is not enough, because other processes use
/// part of it. Without this check, a thread that the node starts on demand could fail much later.
Result<void> require_threads(std::uint32_t count) try {
  std::vector<std::jthread> threads;
  std::promise<void> finished;  // Destroying the promise wakes the threads, which then exit.
  const std::shared_future<void> end = finished.get_future();
  while (threads.size() < count) threads.emplace_back([end] { end.wait(); });
  return {};
} catch (const std::system_error&) {
  return fail(ErrorCode::full, fmt::format("cannot start the {} threads that the node may need; raise ulimit -u or "
                                           "the cgroup's pids.max (TasksMax= in systemd)",
                                           count));
}

}  // namespace

int run_within_rlimits(const std::function<int()>& command) {
  std::signal(SIGXFSZ, SIG_IGN);
  raise_soft_limit(RLIMIT_NOFILE, 1 << 20);
  // If the address space is limited, use fewer malloc arenas. By default, glibc reserves 64 MiB for each thread.
  if (rlimit space{}; ::getrlimit(RLIMIT_AS, &space) == 0 && space.rlim_cur != RLIM_INFINITY)
    ::mallopt(M_ARENA_MAX, static_cast<int>(std::clamp<rlim_t>(space.rlim_cur >> 30, 1, 64)));
  raise_thread_stack_size();
  return raise_soft_limit(RLIMIT_STACK, min_stack_bytes) < min_stack_bytes ? run_on_new_thread(command) : command();
}

Result<void> fit_to_host(NodeConfig& config, const HostLimits& host) {
  log(LogLevel::info, "host", "limits: {}, {} MiB of memory, {}", pluralize(host.cores, "core"),
      host.memory_bytes >> 20, pluralize(host.open_files, "open file"));
  constexpr std::uint64_t min_memory_bytes = 96 << 20;
  if (host.memory_bytes < min_memory_bytes)
    return fail(
        ErrorCode::usage,
        fmt::format("a node needs at least {} MiB of memory; raise the cgroup's memory limit, ulimit -v or ulimit -d",
                    min_memory_bytes >> 20));
  if (rlimit cpu{}; ::getrlimit(RLIMIT_CPU, &cpu) == 0 && cpu.rlim_cur != RLIM_INFINITY)
    log(LogLevel::warning, "host", "the kernel will kill this node after {} s of CPU time; remove ulimit -t",
        cpu.rlim_cur);
  config.perimeters = perimeter_count(config, host);
  if (config.sqpoll_cpu >= 0)
    LOCKSTEP_TRY(check_polling_cpu(config.sqpoll_cpu, host.cpus, ThreadLayout(config, host).busy_threads()));
  LOCKSTEP_TRY(fit_open_files(config, host.open_files));
  LOCKSTEP_TRY(fit_file_size(config, host.file_bytes));
  if (config.cluster_node != 0)
    lower_setting(config.evidence_bytes, host.memory_bytes / 8, "[cluster] evidence_bytes", "memory limit");
  constexpr std::uint64_t ample_threads = 1024;
  return host.threads < ample_threads ? require_threads(ThreadLayout(config, host).max_threads()) : Result<void>{};
}

Result<void> require_spare_memory() {
  if (Region::reserve(32 << 20, "a trial")) return {};
  return fail(ErrorCode::usage, "less than 32 MiB of memory is left after startup; raise ulimit -v and ulimit -d");
}

}  // namespace lockstep

// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/invocation_monitor.hpp"

#include <fcntl.h>
#include <unistd.h>

#include <cstdlib>
#include <cstring>
#include <ctime>
#include <utility>

#include "base/log.hpp"
#include "lockstep/trap.hpp"
#include "runtime/crash/request_quarantine.hpp"

namespace lockstep {
namespace {

/// Returns monotonic time with a resolution of a few milliseconds. It is cheap enough to read for every query.
std::int64_t coarse_now_ns() {
  timespec now{};
  clock_gettime(CLOCK_MONOTONIC_COARSE, &now);
  return now.tv_sec * 1'000'000'000 + now.tv_nsec;
}

}  // namespace

InvocationMonitor::InvocationMonitor(const Application& application, Options options, const Delivery* const* delivery)
    : options_(std::move(options)),
      own_marker_(options_.marker != nullptr ? nullptr : std::make_unique<CrashMarker>()),
      marker_(options_.marker != nullptr ? *options_.marker : *own_marker_),
      context_{.application = &application, .marker = &marker_, .delivery = delivery} {
  catch_faults();
  marker_.next_batch = 1;
}

void InvocationMonitor::begin_batch(std::uint64_t batch) {
  batch_ = batch;
  batch_has_skips_ = std::ranges::binary_search(options_.skips, batch, {}, &InvocationId::batch);
  skipped_.clear();
}

/// A client may have pipelined many crashing requests, and each would cost two restarts. A skip therefore also covers
/// the repeats in its batch. Only those of the same shard are certain not to have run. Only requests and calls are
/// covered, because their senders learn that they did not run.
bool InvocationMonitor::matches_skip(const InvocationId& id, const Delivery& delivery) {
  const bool is_listed = std::ranges::binary_search(options_.skips, id);
  if (delivery.sender.type != 0 && delivery.role != MessageRole::call) return is_listed;
  const Skipped own{id.shard, delivery.target, delivery.message_type, xxh3_64(delivery.payload)};
  if (is_listed) skipped_.push_back(own);
  std::size_t of_handler = 0;
  for (const Skipped& each : skipped_) {
    if (each.shard != own.shard || each.target.type != own.target.type || each.message_type != own.message_type)
      continue;
    if ((each.target == own.target && each.payload_hash == own.payload_hash) ||
        ++of_handler == RequestQuarantine::skips_per_type)
      return true;
  }
  return false;
}

void InvocationMonitor::run_query(const QueryCall& call, std::uint64_t connection) {
  if (options_.quarantine == nullptr)
    return static_cast<void>(run_with_landing([&] { call.handler.reply(call.root, call.payload, call.context); }));
  const QueryQuarantine::Source source{call.context.self().type * 31 + call.handler.message_type, connection};
  const std::int64_t started_ns = coarse_now_ns();
  const bool is_suspect = options_.quarantine->may_have_failed(source.handler);
  const std::optional<TimeLimit> limit = is_suspect ? options_.quarantine->admit(source, started_ns) : TimeLimit::query;
  if (!limit) detail::trap(TrapKind::query_suspended, "");
  const std::int64_t bytes_before = is_suspect ? resident_bytes() : 0;
  if (try_query(call, *limit)) return;
  fail_query(source,
             {.duration_ns = coarse_now_ns() - started_ns,
              .leaked_bytes = is_suspect ? resident_bytes() - bytes_before : 0,
              .used_full_limit = context_.signal == timeout_signal && limit == TimeLimit::query},
             call.context.self().string_key);
}

/// Runs a query handler. Returns false if it was abandoned, in which case the signal handler jumps back here.
bool InvocationMonitor::try_query(const QueryCall& call, TimeLimit limit) {
  enter_thread();
  marker_.limit.store(limit, std::memory_order_relaxed);
  sigjmp_buf recovery;
  context_.recovery = &recovery;
  context_.postponements = 0;
  if (sigsetjmp(recovery, 0) == 0) {
    enter({.key = call.context.self().key,
           .actor_type = call.context.self().type,
           .message_type = call.handler.message_type,
           .kind = InvocationKind::query});
    try {
      const TrapLanding landing(recovery);
      call.handler.reply(call.root, call.payload, call.context);
    } catch (...) {
      leave_query();
      if (context_.signal == 0) throw;
      return false;
    }
    leave_query();
    return context_.signal == 0;
  }
  leave_query();
  return false;
}

void InvocationMonitor::leave_query() {
  leave();
  context_.recovery = nullptr;
  marker_.limit.store(TimeLimit::handler, std::memory_order_relaxed);
}

void InvocationMonitor::fail_query(const QueryQuarantine::Source& source, QueryQuarantine::Failure failure,
                                   const StringKey& key) {
  if (std::exchange(context_.is_heap_suspect, false)) {
    // The query was interrupted inside the memory allocator and may have left it locked. Test that with an allocation.
    // If it blocks, the watchdog ends the process.
    enter(marker_.invocation);
    void* volatile block = std::malloc(4096);
    std::free(block);
    leave();
    failure.leaked_bytes = QueryQuarantine::leak_limit_bytes;
  }
  const bool is_trap = context_.signal == 0;
  const bool is_timeout = std::exchange(context_.signal, 0) == timeout_signal;
  const char* const cause = std::exchange(context_.cause, nullptr);
  using enum QueryQuarantine::Report;
  const auto report = options_.quarantine->note_failure(source, failure, coarse_now_ns());
  if (is_trap) return;
  if (report != nothing)
    log(LogLevel::error, "executor", "{} was abandoned: {}; {}{}",
        fmt::to_string(describe_invocation(*context_.application, marker_.invocation, true, key)), cause,
        report == disabled ? "the handler leaks or corrupts memory, and is suspended until the node restarts"
        : is_timeout       ? "fix the handler or raise query_timeout_ms in [threads]"
                           : "the node keeps running; fix the handler",
        context_.backtrace.text());
  detail::clear_trap();
  if (is_timeout) detail::trap(TrapKind::query_timeout, "query_timeout_ms");
  detail::trap(TrapKind::query_crashed, cause);
}

/// Returns the resident memory of the process, or 0 if it is unknown.
std::int64_t InvocationMonitor::resident_bytes() {
  if (!memory_statistics_.is_open()) memory_statistics_.reset(::open("/proc/self/statm", O_RDONLY | O_CLOEXEC));
  char text[64] = {};
  if (::pread(memory_statistics_.get(), text, sizeof text - 1, 0) <= 0) return 0;
  const char* const second_field = std::strchr(text, ' ');
  return second_field == nullptr ? 0 : std::strtoll(second_field, nullptr, 10) * ::sysconf(_SC_PAGESIZE);
}

}  // namespace lockstep

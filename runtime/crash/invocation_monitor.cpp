// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/invocation_monitor.hpp"

#include <fcntl.h>
#include <malloc.h>
#include <unistd.h>

#include <cstdlib>
#include <cstring>
#include <utility>

#include "base/log.hpp"
#include "lockstep/trap.hpp"

namespace lockstep {
namespace {

QueryBans::Source source_of_query(const Delivery& query, const Handler& handler) {
  return {query.target.type * 31 + handler.message_type, query.requester.bits(), query.principal};
}

bool ban_covers(const HandlerBan& ban, const Delivery& delivery) {
  return (ban.kinds & kind_of(delivery)) != 0 && delivery.target.type == ban.actor_type &&
         delivery.message_type == ban.message_type && ban.first_key <= delivery.target.key &&
         delivery.target.key <= ban.last_key;
}

bool skip_covers(const Skip& skip, const InvocationId& id, const Delivery& delivery) {
  const bool has_type = kind_of(delivery) == delivery_kinds::request &&
                        delivery.target.type == skip.request.actor_type &&
                        delivery.message_type == skip.request.message_type;
  switch (skip.scope()) {
    case SkipScope::invocation:
      return skip.invocation == id && skip.names(id, delivery_digest(delivery));
    case SkipScope::requests:
      return has_type && delivery.principal == skip.request.principal;
    case SkipScope::user_requests:
      return has_type && is_user(delivery.principal);
    case SkipScope::actor:
    case SkipScope::all_actors:
      return ban_covers(skip.handler(), delivery);
    case SkipScope::unstated:
    case SkipScope::saves:
      break;
  }
  return false;
}

}  // namespace

std::int64_t allocated_heap_bytes() {
  const struct mallinfo2 heap = ::mallinfo2();
  return static_cast<std::int64_t>(heap.uordblks + heap.hblkhd);
}

InvocationMonitor::InvocationMonitor(const Application& application, Options options, const Delivery* const* delivery)
    : options_(std::move(options)),
      own_marker_(options_.marker != nullptr ? nullptr : std::make_unique<CrashMarker>()),
      marker_(options_.marker != nullptr ? *options_.marker : *own_marker_),
      context_{.application = &application, .marker = &marker_, .delivery = delivery, .file = options_.file} {
  catch_faults();
  context_.monitor = this;
  marker_.next_batch = 1;
}

void InvocationMonitor::select_skips() {
  const std::uint64_t batch = context_.batch->index;
  std::erase_if(options_.skips, [&](const Skip& skip) { return skip.end_batch() < batch; });
  batch_skips_.clear();
  for (const Skip& skip : options_.skips) {
    // The invocation may exist only if the request that led to it runs.
    const bool is_lifted = skip.invocation == options_.unskip && skip.stated_scope != SkipScope::unstated;
    if (skip.overlaps(batch, batch) && !is_lifted) batch_skips_.push_back(skip);
  }
  bans_.clear();
  batch_has_skips_ = !batch_skips_.empty();
}

void InvocationMonitor::set_bans(const RecordView& record) {
  HandlerBan::decode_all(record.header->key, record.payload, bans_);
  batch_has_skips_ = true;
}

bool InvocationMonitor::matches_skip(const InvocationId& id, const Delivery& delivery) const {
  if (id == options_.unskip) return false;
  return std::ranges::any_of(batch_skips_, [&](const Skip& skip) { return skip_covers(skip, id, delivery); }) ||
         std::ranges::any_of(bans_, [&](const HandlerBan& ban) { return ban_covers(ban, delivery); });
}

bool InvocationMonitor::has_crashed(const InvocationId& id, const Delivery& delivery) const {
  return id != options_.unskip && std::ranges::any_of(batch_skips_, [&](const Skip& skip) {
           // A skip of more than one invocation may have renumbered its own.
           const bool is_named = skip.scope() == SkipScope::invocation || skip.delivery == delivery_digest(delivery);
           return is_named && skip_covers(skip, id, delivery);
         });
}

std::string InvocationMonitor::source_of_skip(const InvocationId& id, const Delivery& delivery) const {
  for (const Skip& skip : batch_skips_)
    if (skip_covers(skip, id, delivery)) return skip.source.text();
  return {};
}

bool InvocationMonitor::skips_saves() const {
  return std::ranges::any_of(
      batch_skips_, [this](const Skip& skip) { return skip.covers_saves() && skip.invocation != options_.unskip; });
}

void InvocationMonitor::measure_heap() {
  heap_bytes_ = --measured_batches_ != 0 ? std::optional(allocated_heap_bytes()) : std::nullopt;
}

/// Measuring the heap is slow, so it is done only in the batches that follow a trap. Any other trap is assumed to leak
/// the average, or the size of its message.
void InvocationMonitor::note_abandoned(const Delivery& delivery, const std::optional<Skip::Request>& request) {
  if (options_.bans == nullptr) return;
  const std::int64_t now_bytes = allocated_heap_bytes();
  std::int64_t leaked = std::max(std::ssize(delivery.payload), measured_leak_bytes_ / std::max(measured_leaks_, 1L));
  if (heap_bytes_) {
    leaked = now_bytes - *heap_bytes_;
    measured_leak_bytes_ += leaked;
    ++measured_leaks_;
  }
  heap_bytes_ = now_bytes;
  measured_batches_ = 64;
  if (!options_.bans->add_leak(leaked) || !request ||
      !options_.bans->ban(*request, Bans::Cause::leak, current().id, delivery.stamp_ns))
    return;
  log(LogLevel::error, "executor",
      "handlers have leaked over {} MiB in traps that run no destructors; rejecting {} from principal {} for "
      "a while; fix the handler",
      Bans::leak_limit_bytes >> 20, context_.application->message_name(request->message_type), request->principal);
}

void InvocationMonitor::pause() {
  paused_limit_ = marker_.limit.exchange(TimeLimit::paused, std::memory_order_relaxed);
  std::atomic_signal_fence(std::memory_order_seq_cst);
  const std::uint64_t step = marker_.steps.load(std::memory_order_relaxed);
  if (std::exchange(paused_step_, step) != step) paused_ns_ = paused_resident_bytes_ = 0;
  shift_baselines(-1);
}

void InvocationMonitor::resume() {
  shift_baselines(1);
  std::atomic_signal_fence(std::memory_order_seq_cst);
  marker_.limit.store(paused_limit_, std::memory_order_relaxed);
}

/// A call with -1 and a later call with 1 exclude the time and memory that were used between them.
void InvocationMonitor::shift_baselines(std::int64_t sign) {
  if (paused_limit_ == TimeLimit::handler) {
    if (heap_bytes_) *heap_bytes_ += sign * allocated_heap_bytes();
    return;
  }
  paused_ns_ += sign * coarse_now_ns();
  paused_resident_bytes_ += sign * resident_bytes();
}

void InvocationMonitor::run_query(const QueryCall& call, const Delivery& query) {
  if (options_.query_bans == nullptr)
    return static_cast<void>(run_with_landing([&] { call.handler.reply(call.root, call.payload, call.context); }));
  const QueryBans::Source source = source_of_query(query, call.handler);
  const std::int64_t started_ns = coarse_now_ns();
  const bool is_suspect = options_.query_bans->may_have_failed(source.handler);
  const std::optional<TimeLimit> limit = is_suspect ? options_.query_bans->admit(source, started_ns) : TimeLimit::query;
  if (!limit) detail::trap(TrapKind::query_suspended, "");
  const std::int64_t bytes_before = is_suspect ? resident_bytes() : 0;
  if (try_query(call, *limit)) return;
  const bool has_paused = paused_step_ + 1 == marker_.steps.load(std::memory_order_relaxed);
  fail_query(
      source,
      {.duration_ns = coarse_now_ns() - started_ns - (has_paused ? paused_ns_ : 0),
       .leaked_bytes = is_suspect ? resident_bytes() - bytes_before - (has_paused ? paused_resident_bytes_ : 0) : 0,
       .used_full_limit = context_.signal == timeout_signal && limit == TimeLimit::query},
      call.context.self().string_key);
}

void InvocationMonitor::charge_query(const Delivery& query, const Handler& handler,
                                     const QueryBans::Failure& rebuild) const {
  if (options_.query_bans == nullptr) return;
  const QueryBans::Source source = source_of_query(query, handler);
  if (options_.query_bans->note_failure(source, rebuild, coarse_now_ns()) != QueryBans::Report::disabled) return;
  log(LogLevel::error, "executor",
      "the query {} is suspended until the node restarts, because the hosted objects that it interrupts leak memory",
      context_.application->message_name(handler.message_type));
}

/// Runs a query handler. Returns false if it was abandoned, in which case the signal handler jumps back here.
[[gnu::no_stack_protector]] bool InvocationMonitor::try_query(const QueryCall& call, TimeLimit limit) {
  enter_thread();
  marker_.limit.store(limit, std::memory_order_relaxed);
  sigjmp_buf recovery;
  context_.recovery = &recovery;
  context_.postponements = 0;
  const ExceptionState exceptions;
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
  if (!context_.is_heap_suspect) exceptions.restore();
  return false;
}

void InvocationMonitor::leave_query() {
  leave();
  context_.recovery = nullptr;
  marker_.limit.store(TimeLimit::handler, std::memory_order_relaxed);
}

void InvocationMonitor::fail_query(const QueryBans::Source& source, QueryBans::Failure failure, const StringKey& key) {
  if (context_.is_heap_suspect) {
    context_.is_heap_suspect = false;
    // The query was interrupted inside the memory allocator and may have left it locked. Test that with an allocation.
    // If it blocks, the watchdog ends the process.
    marker_.limit.store(TimeLimit::query, std::memory_order_relaxed);  // The other limit counts only CPU time.
    enter(marker_.invocation);
    void* volatile block = std::malloc(4096);
    std::free(block);
    leave_query();
    failure.leaked_bytes = QueryBans::leak_limit_bytes;
  }
  const bool is_trap = context_.signal == 0;
  const bool is_timeout = std::exchange(context_.signal, 0) == timeout_signal;
  const char* const cause = std::exchange(context_.cause, nullptr);
  using enum QueryBans::Report;
  const auto report = options_.query_bans->note_failure(source, failure, coarse_now_ns());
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

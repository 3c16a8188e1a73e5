// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/call_log.hpp"

#include <unwind.h>

#include <algorithm>
#include <ctime>
#include <mutex>
#include <utility>
#include <vector>

#include "replay/checks/imports.hpp"

namespace lockstep {
namespace {

constinit thread_local CallLog* started_call_log = nullptr;

struct LoggedFunction {
  CallKind kind;
  const char* symbol;
  const char* name = symbol;
};

/// The library functions whose calls are logged. They all go through log_and_forward(), so each may have at most four
/// parameters, and its parameters and result must be integers or pointers.
constexpr LoggedFunction logged_functions[] = {
    {CallKind::clock, "clock_gettime"},
    {CallKind::clock, "gettimeofday"},
    {CallKind::clock, "time"},
    {CallKind::entropy, "_ZNSt13random_device9_M_getvalEv", "std::random_device"},
    {CallKind::entropy, "getrandom"},
    {CallKind::entropy, "rand"},
    {CallKind::entropy, "random"},
    {CallKind::environment, "get_nprocs"},
    {CallKind::environment, "getenv"},
    {CallKind::environment, "localtime"},
    {CallKind::environment, "localtime_r"},
    {CallKind::environment, "mktime"},
    {CallKind::environment, "putenv"},
    {CallKind::environment, "sched_getcpu"},
    {CallKind::environment, "secure_getenv"},
    {CallKind::environment, "setenv"},
    {CallKind::environment, "unsetenv"},
    {CallKind::file, "__open_2", "open"},  // _FORTIFY_SOURCE calls these two if the flags are not constant.
    {CallKind::file, "__open64_2", "open"},
    {CallKind::file, "fopen"},
    {CallKind::file, "fopen64", "fopen"},
    {CallKind::file, "open"},
    {CallKind::file, "open64", "open"},
    {CallKind::thread, "pthread_create"},
};
std::array<void*, std::size(logged_functions)> logged_originals;

/// Turns this thread's log off while it exists.
class CallLogPause {
 public:
  CallLogPause() = default;
  ~CallLogPause() { started_call_log = log_; }
  CallLogPause(const CallLogPause&) = delete;
  CallLogPause& operator=(const CallLogPause&) = delete;

 private:
  CallLog* log_ = std::exchange(started_call_log, nullptr);
};

template <std::size_t row>
long log_and_forward(long a, long b, long c, long d) {
  if (started_call_log != nullptr)
    CallLog::add({.kind = logged_functions[row].kind, .name = logged_functions[row].name},
                 reinterpret_cast<std::uintptr_t>(__builtin_return_address(0)));
  const CallLogPause pause;  // The function's own system calls are a part of the logged call.
  return reinterpret_cast<long (*)(long, long, long, long)>(logged_originals[row])(a, b, c, d);
}

template <std::size_t... rows>
void redirect_logged_functions(std::index_sequence<rows...>) {
  const std::array replacements{reinterpret_cast<void*>(&log_and_forward<rows>)...};
  std::vector<Redirection> redirections;
  for (const std::size_t row : {rows...}) {
    logged_originals[row] = find_import(logged_functions[row].symbol);
    if (logged_originals[row] != nullptr) redirections.push_back({logged_functions[row].symbol, replacements[row]});
  }
  redirect_imports(redirections);
}

void capture_stack(std::span<std::uintptr_t> stack, std::uintptr_t resume_at) {
  struct Walk {
    std::span<std::uintptr_t> frames;
    std::uintptr_t first;
    std::size_t depth = 0;
  } state{stack, resume_at};
  const auto visit = [](_Unwind_Context* context, void* argument) {
    Walk& walk = *static_cast<Walk*>(argument);
    int is_interrupted = 0;
    const std::uintptr_t address = _Unwind_GetIPInfo(context, &is_interrupted);
    if (address == 0 || walk.depth == walk.frames.size()) return _URC_END_OF_STACK;
    if (walk.depth != 0 || address == walk.first) walk.frames[walk.depth++] = address - (is_interrupted != 0 ? 0 : 1);
    return _URC_NO_REASON;
  };
  _Unwind_Backtrace(visit, &state);
}

}  // namespace

void CallLog::start() {
  count_ = 0;
  compared_frames_ = LoggedCall::max_frames;
  started_call_log = this;
}

std::span<const LoggedCall> CallLog::stop() {
  started_call_log = nullptr;
  return std::span(calls_).first(count_);
}

void CallLog::add(LoggedCall call, std::uintptr_t resume_at) {
  // Turn logging off until the end of this function, so that calls made while capturing the stack are not logged.
  CallLog* const self = std::exchange(started_call_log, nullptr);
  if (self == nullptr || self->count_ == self->calls_.size()) return;
  capture_stack(call.stack, resume_at);
  self->merge_or_append(call);
  // An allowed call can be reached on any number of paths, which must leave room for a forbidden one.
  while (self->count_ == capacity && self->compared_frames_ != 0) {
    --self->compared_frames_;
    self->count_ = 0;
    for (const LoggedCall& each : self->calls_) self->merge_or_append(each);
  }
  started_call_log = self;
}

void CallLog::merge_or_append(const LoggedCall& call) {
  for (LoggedCall& other : std::span(calls_).first(count_)) {
    if (other.name != call.name || other.number != call.number) continue;
    const auto difference = std::ranges::mismatch(call.stack, other.stack);
    const auto equal_frames = static_cast<std::size_t>(difference.in1 - call.stack.begin());
    if (equal_frames < compared_frames_) continue;
    other.common_frames = std::min({other.common_frames, call.common_frames, equal_frames});
    return;
  }
  calls_[count_++] = call;
}

void log_library_calls() {
  static std::once_flag once;
  std::call_once(once, [] {
    // Load the time zone now. Otherwise a handler's first gmtime_r() would load it, and that harmless file access would
    // be reported.
    tzset();
    capture_stack({}, 0);  // Initialises the unwinder.
    redirect_logged_functions(std::make_index_sequence<std::size(logged_functions)>());
  });
}

}  // namespace lockstep

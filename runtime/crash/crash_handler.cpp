// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/crash_handler.hpp"

#include <dlfcn.h>
#include <err.h>
#include <pthread.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cassert>
#include <csignal>
#include <cstdarg>
#include <cstddef>
#include <cstdint>
#include <cstdlib>
#include <exception>
#include <iterator>
#include <memory>
#include <mutex>
#include <string_view>
#include <utility>

#include "actors/src/trap_stack.hpp"
#include "base/abort_process.hpp"
#include "base/log.hpp"
#include "base/text.hpp"
#include "lockstep/detail/found_entries.hpp"
#include "lockstep/detail/uninterruptible.hpp"
#include "runtime/crash/host_faults.hpp"
#include "runtime/crash/skip_policy.hpp"
#include "runtime/crash/source_finder.hpp"

// The fortified siglongjmp() aborts if the target is below the stack pointer, unless the thread is on its signal stack.
// A handler may run a fiber on a stack of its own, so the addresses of one member would then turn a trap into a crash.
extern "C" [[noreturn]] void unchecked_siglongjmp(sigjmp_buf target, int value) noexcept asm("siglongjmp");

namespace lockstep {

/// Lets a thread handle its own stack overflow. Provides a separate stack for signal handlers, and makes the last 64
/// KiB of the thread's stack (the reserve) inaccessible. If the stack overflows inside malloc(), open_reserve() gives
/// that call enough stack to return.
///
/// Construct, use and destroy the object on one thread.
class SignalStack {
 public:
  SignalStack();
  ~SignalStack();
  SignalStack(const SignalStack&) = delete;
  SignalStack& operator=(const SignalStack&) = delete;

  /// Makes this the thread's signal stack again.
  void install() const;

  /// Returns true if a fault at `address` indicates a stack overflow. This function and the next two are signal-safe.
  [[nodiscard]] bool is_overflow(const void* address) const;
  /// Makes the reserved last 64 KiB of the stack usable, so that a function that overflowed the stack can return.
  /// Returns false if no reserve is available, as on the main thread.
  bool open_reserve();
  void close_reserve();

 private:
  static constexpr std::size_t handler_stack_bytes = 1U << 20U;  // libdw needs a large stack.
  static constexpr std::size_t reserve_bytes = 64U << 10U;

  std::unique_ptr<std::byte[]> handler_stack_;
  stack_t previous_{};
  void* reserve_ = nullptr;
  bool is_closed_ = false;
};

SignalStack::SignalStack() : handler_stack_(std::make_unique_for_overwrite<std::byte[]>(handler_stack_bytes)) {
  sigaltstack(nullptr, &previous_);
  install();
  pthread_attr_t attributes;
  if (pthread_getattr_np(pthread_self(), &attributes) != 0) return;
  std::size_t bytes = 0;
  pthread_attr_getstack(&attributes, &reserve_, &bytes);
  pthread_attr_destroy(&attributes);
  close_reserve();
}

SignalStack::~SignalStack() {
  // The C library calls its own exit(), as in error(), which begins with the destructors of this thread.
  if (CrashContext* const context = active_crash_context) {
    context->cause = "call to exit() in the C library";
    context->recovery = nullptr;
    abort_process();
  }

  open_reserve();  // Remove the page protection, because the C library reuses this stack for other threads.
  sigaltstack(&previous_, nullptr);
}

void SignalStack::install() const {
  const stack_t stack{.ss_sp = handler_stack_.get(), .ss_flags = 0, .ss_size = handler_stack_bytes};
  sigaltstack(&stack, nullptr);
}

bool SignalStack::is_overflow(const void* address) const {
  const auto at = reinterpret_cast<std::uintptr_t>(address);
  const auto end = reinterpret_cast<std::uintptr_t>(reserve_);
  return end != 0 && at + reserve_bytes >= end && at < end + reserve_bytes;
}

bool SignalStack::open_reserve() {
  const bool was_closed = std::exchange(is_closed_, false);
  return was_closed && mprotect(reserve_, reserve_bytes, PROT_READ | PROT_WRITE) == 0;
}

void SignalStack::close_reserve() {
  is_closed_ = is_closed_ || mprotect(reserve_, reserve_bytes, PROT_NONE) == 0;
}

namespace {

constexpr std::pair<int, const char*> crash_causes[] = {
    {SIGSEGV, "segmentation fault"},         {SIGBUS, "bus error"},         {SIGFPE, "arithmetic fault"},
    {SIGILL, "illegal instruction"},         {SIGTRAP, "trap instruction"}, {SIGABRT, "abort signal"},
    {timeout_signal, "time limit exceeded"},
};
constexpr unsigned report_timeout_s = 20;

std::array<struct sigaction, NSIG> previous_actions;
std::atomic<bool> has_crash_handler{false};  // Relaxed: it is set before the executor threads start.
std::atomic<void (*)()> crash_restart{nullptr};

constinit thread_local SignalStack* thread_signal_stack = nullptr;
constinit thread_local bool is_test_thread = false;
constinit thread_local volatile bool is_handling_signal = false;
constinit thread_local sigjmp_buf* volatile nested_fault = nullptr;

/// Runs `step` inside the signal handler, and survives if `step` itself crashes, in which case it returns false. That
/// can happen because `step` reads memory that the crashed code may have corrupted.
template <class Step>
bool run_despite_faults(const Step& step) {
  sigjmp_buf landing;
  if (sigsetjmp(landing, 0) != 0) {
    nested_fault = nullptr;
    return false;
  }
  nested_fault = &landing;
  step();
  nested_fault = nullptr;
  return true;
}

void pass_to_previous_handler(int signal, siginfo_t* info, void* registers) {
  flush_log();
  const struct sigaction& previous = previous_actions[static_cast<std::size_t>(signal)];
  if ((previous.sa_flags & SA_SIGINFO) != 0) return previous.sa_sigaction(signal, info, registers);
  sigaction(signal, &previous, nullptr);
  raise(signal);
}

/// Gives the journal's thread, or the standby that replaces it, time to sync the batches up to the one that crashed.
void await_journal(const CrashFile& file, std::uint64_t batch) {
  constexpr int max_wait_ms = 2000;
  constexpr timespec one_ms{.tv_sec = 0, .tv_nsec = 1'000'000};
  for (int ms = 0; ms != max_wait_ms && file.awaits_journal(batch); ++ms) nanosleep(&one_ms, nullptr);
}

/// Does the work of the SDK's destructors that a jump out of a handler skips.
void prepare_jump() {
  detail::Uninterruptible::reset();
  detail::found_entries.clear();
}

[[noreturn]] void jump_to_landing(TrapKind kind, const char* what) {
  // A refusal is an ordinary result, so it must not hide a fault.
  if (detail::pending_trap() == TrapKind::refused) detail::clear_trap();
  detail::note_trap(kind, what);
  prepare_jump();
  unchecked_siglongjmp(*std::exchange(TrapLanding::current, nullptr), 1);
}

/// Returns true if the handler can be undone, and a restart would lose the state.
bool must_keep_memory(const CrashContext& context) {
  const bool can_undo = TrapLanding::current != nullptr && !context.marker->is_paused() && !context.is_heap_suspect;
  if (!can_undo || context.file == nullptr) return false;

  bool are_files_gone = false;
  run_despite_faults([&] { are_files_gone = context.file->are_files_gone(); });
  return are_files_gone;
}

/// Undoes the crashed handler like a trap. record_crash() has closed the gate, so no client sees any later result.
[[noreturn]] void undo_crashed_handler(CrashContext& context) {
  log(LogLevel::error, "executor", "the node's files are gone, so it undoes that handler instead of restarting");
  alarm(0);
  context.signal = 0;
  context.cause = nullptr;
  thread_signal_stack->close_reserve();
  is_handling_signal = false;
  jump_to_landing(TrapKind::skipped, "");
}

[[noreturn]] void report_crash(CrashContext& context) {
  alarm(report_timeout_s);  // Ends the process if the disk stalls or the report deadlocks.
  const Crash crash = record_crash(context);
  if (context.file != nullptr) await_journal(*context.file, crash.invocation.id.batch);
  const bool is_timeout = context.signal == timeout_signal;
  fmt::memory_buffer line = describe_invocation(*context.application, crash.invocation, true, crash.string_key);
  if (context.marker->is_paused()) append_formatted(line, " needed a hosted object, whose rebuild");
  append_formatted(line, " crashed the program: {}{}", context.cause,
                   is_timeout ? "; raise handler_timeout_ms in [threads] if the handler needs more time" : "");
  const auto log_with_symbols = [&] {
    const std::string source = context.backtrace.source();
    if (context.file != nullptr) context.file->store_source(crash.invocation.id, CrashSource::of(source));
    log(LogLevel::error, "executor", "{}{}", fmt::to_string(line), context.backtrace.text(source));
  };
  if (context.is_heap_suspect || !run_despite_faults(log_with_symbols)) {
    line.push_back('\n');
    [[maybe_unused]] const auto written = ::write(crash_report_descriptor(), line.data(), line.size());
    context.backtrace.print_addresses();
  }
  flush_log();

  if (must_keep_memory(context)) undo_crashed_handler(context);
  end_after_crash(is_timeout ? SIGABRT : context.signal);
}

/// Records the cause and stack of a crash. A timeout or stack overflow may interrupt a library call, such as malloc(),
/// that holds a lock. This function then arranges a second fault for when that call returns, and returns true. The
/// caller must resume the thread, so that the call can finish.
bool note_failure(CrashContext& context, int signal, const siginfo_t& info, const Backtrace& stack) {
  const bool is_overflow = signal == SIGSEGV && thread_signal_stack->is_overflow(info.si_addr);
  context.signal = signal;
  context.backtrace = stack;
  if (is_overflow) context.cause = "stack overflow";
  for (const auto& [number, cause] : crash_causes)
    if (number == signal && context.cause == nullptr) context.cause = cause;
  if (!stack.is_in_library()) return false;
  if (is_overflow) return thread_signal_stack->open_reserve() && stack.fault_on_return();
  return signal == timeout_signal && stack.fault_on_return();
}

/// Handles a crash or timeout in user code. In a query, jumps back to the executor; otherwise ends the process.
/// Returns only if the signal interrupted a library call, such as malloc(), that must finish first.
void handle_failure(CrashContext& context, int signal, const siginfo_t& info, ucontext_t& registers) {
  Backtrace stack;
  run_despite_faults([&] { stack.capture(); });
  const mcontext_t interrupted = registers.uc_mcontext;
  if (context.signal == 0) run_despite_faults([&] { stack.retry_from_caller(registers); });
  registers.uc_mcontext = interrupted;
  if (context.signal == 0 && note_failure(context, signal, info, stack)) return;
  // Abandoning a timed-out handler inside malloc() could leave the allocator locked. Let it continue instead; the
  // watchdog will send another timeout signal.
  if (signal == timeout_signal && stack.is_in_allocator() && context.recovery != nullptr) return;
  context.is_heap_suspect = stack.is_in_allocator();
  if (context.recovery == nullptr || context.marker->is_paused()) report_crash(context);
  thread_signal_stack->close_reserve();
  prepare_jump();
  TrapLanding::set(nullptr);
  active_crash_context = nullptr;
  std::atomic_signal_fence(std::memory_order_seq_cst);
  is_handling_signal = false;
  unchecked_siglongjmp(*context.recovery, 1);
}

/// Returns false if a timeout signal should be ignored, because the slow handler has since finished or is in an
/// Uninterruptible section.
bool should_time_out(CrashContext& context) {
  // Ignore only this many timeouts, because user code may loop forever inside an Uninterruptible section.
  constexpr int max_postponements = 8;
  const CrashMarker& marker = *context.marker;
  if (marker.is_paused()) return false;
  if (marker.overdue_step.load(std::memory_order_relaxed) != marker.steps.load(std::memory_order_relaxed)) return false;
  return !detail::Uninterruptible::is_active() || ++context.postponements > max_postponements;
}

/// A fault after a failed allocation is no trap, because a member with more memory would not have it.
[[nodiscard]] bool can_trap() {
  return TrapLanding::current != nullptr && !is_handling_signal && !has_allocation_failed() &&
         (active_crash_context == nullptr || active_crash_context->signal == 0);
}

/// Returns true for the instruction that ends clang's failed check for null, and for __builtin_trap(), which g++ emits
/// for a dereference that it knows to be null.
bool is_null_check([[maybe_unused]] int signal, [[maybe_unused]] const void* instruction) {
#if defined(__x86_64__)
  if (signal != SIGILL) return false;
  const auto* const code = static_cast<const std::uint8_t*>(instruction);
  return (code[0] == 0x0F && code[1] == 0x0B) ||                                      // ud2
         (code[0] == 0x67 && code[1] == 0x0F && code[2] == 0xB9 && code[4] == 0x16);  // ud1 0x16(%eax), %eax
#elif defined(__aarch64__)
  if (signal != SIGTRAP) return false;
  const std::uint32_t code = *static_cast<const std::uint32_t*>(instruction);
  return code == 0xD4207D00 || code == 0xD4200020 || code == 0xD42AA2C0;  // brk #1000, #1 and #0x5516
#else
  return false;
#endif
}

/// The numbers that clang encodes in the instruction that ends a failed check.
enum class ClangCheck : std::uint8_t { divisor = 3, float_conversion = 5 };

bool is_failed_check([[maybe_unused]] ClangCheck check, [[maybe_unused]] int signal, const siginfo_t& info) {
  if (info.si_code <= 0 || info.si_code == SI_KERNEL) return false;
#if defined(__x86_64__)
  const auto* const code = static_cast<const std::uint8_t*>(info.si_addr);  // ud1 CHECK(%eax), %eax
  return signal == SIGILL && code[0] == 0x67 && code[1] == 0x0F && code[2] == 0xB9 &&
         code[4] == std::to_underlying(check);
#elif defined(__aarch64__)
  const std::uint32_t expected = 0xD42AA000 + 32U * std::to_underlying(check);  // brk #(0x5500 + CHECK)
  return signal == SIGTRAP && *static_cast<const std::uint32_t*>(info.si_addr) == expected;
#else
  return false;
#endif
}

bool is_division_by_zero(int signal, const siginfo_t& info) {
  return signal == SIGFPE ? info.si_code == FPE_INTDIV : is_failed_check(ClangCheck::divisor, signal, info);
}

/// Returns true if a signal reports a null dereference, and nothing suggests that memory is corrupt.
bool is_null_dereference(int signal, const siginfo_t& info, [[maybe_unused]] const ucontext_t& registers) {
  constexpr std::uintptr_t null_region_end = 2U << 20U;  // Linkers place no program below this address.
  if (info.si_code <= 0 || info.si_code == SI_KERNEL) return false;
  if (signal != SIGSEGV) return is_null_check(signal, info.si_addr);
  if (reinterpret_cast<std::uintptr_t>(info.si_addr) >= null_region_end) return false;
#ifdef __x86_64__
  // A call through a null pointer has pushed its return address. A return from an overwritten stack has not.
  if (const greg_t* const values = registers.uc_mcontext.gregs; values[REG_RIP] == 0)
    return is_in_executable(*reinterpret_cast<const std::uintptr_t*>(values[REG_RSP]));
#endif
  Backtrace stack;
  return run_despite_faults([&] { stack.capture(); }) && !stack.is_in_allocator();
}

/// Lets the unwinder find the caller after a call through a null pointer. The thread must not resume.
void return_from_null_call([[maybe_unused]] ucontext_t& registers) {
#if defined(__x86_64__)
  greg_t* const values = registers.uc_mcontext.gregs;
  if (values[REG_RIP] != 0) return;
  values[REG_RIP] = *reinterpret_cast<const greg_t*>(values[REG_RSP]) - 1;
  values[REG_RSP] += greg_t{sizeof(greg_t)};
#elif defined(__aarch64__)
  if (registers.uc_mcontext.pc == 0) registers.uc_mcontext.pc = registers.uc_mcontext.regs[30] - 4;
#endif
}

/// Logs a crash in user code that a test framework will handle.
void log_crash_in_test(const CrashContext& context, int signal, ucontext_t& registers) {
  Backtrace stack;
  const mcontext_t interrupted = registers.uc_mcontext;
  run_despite_faults([&] { stack.capture(); });
  run_despite_faults([&] { stack.retry_from_caller(registers); });
  registers.uc_mcontext = interrupted;
  if (stack.is_in_allocator()) return;

  const auto* const cause = std::ranges::find(crash_causes, signal, &std::pair<int, const char*>::first);
  run_despite_faults([&] {
    const auto invocation = describe_invocation(*context.application, context.marker->invocation);
    log(LogLevel::error, "executor", "{} crashed the program: {}{}", fmt::to_string(invocation), cause->second,
        stack.text());
  });
}

/// Makes a failed check a trap. Returns if no application code is running.
void trap_at(TrapKind kind, const char* condition, const char* file, unsigned line) {
  if (!can_trap()) return;
  static constinit thread_local std::array<char, TrapReport::max_what_bytes> text{};
  const std::string_view path(file);
  const std::string_view name = path.substr(path.rfind('/') + 1);
  format_c_string(text, "{}:{}: {}", name, line, condition);
  jump_to_landing(kind, text.data());
}

void on_crash_signal(int signal, siginfo_t* info, void* registers) {
  CrashContext* const context = thread_signal_stack != nullptr ? active_crash_context : nullptr;
  if (signal == timeout_signal) {
    if (context == nullptr || is_handling_signal || !should_time_out(*context)) return;
  } else {
    if (nested_fault != nullptr) unchecked_siglongjmp(*nested_fault, 1);
    if (can_trap() && is_null_dereference(signal, *info, *static_cast<ucontext_t*>(registers))) {
      return_from_null_call(*static_cast<ucontext_t*>(registers));
      jump_to_landing(TrapKind::null_pointer, "");
    }
    if (can_trap() && is_division_by_zero(signal, *info)) jump_to_landing(TrapKind::division_by_zero, "");
    if (can_trap() && is_failed_check(ClangCheck::float_conversion, signal, *info))
      jump_to_landing(TrapKind::float_conversion, "");
    const bool is_external = info->si_code <= 0 && info->si_pid != getpid();
    if (context == nullptr && is_test_thread && active_crash_context != nullptr && !is_external)
      log_crash_in_test(*active_crash_context, signal, *static_cast<ucontext_t*>(registers));
    if (context == nullptr || is_handling_signal || is_external)
      return pass_to_previous_handler(signal, info, registers);
  }
  is_handling_signal = true;
  handle_failure(*context, signal, *info, *static_cast<ucontext_t*>(registers));
  is_handling_signal = false;
}

/// Makes an attempt to end the program a trap. Returns if no user code is running, or if the attempt may be particular
/// to this member. Only some members rebuild a hosted object.
void trap_as_aborted(const char* what) {
  const bool is_rebuilding = active_crash_context != nullptr && active_crash_context->marker->is_paused();
  if (!can_trap() || is_rebuilding || is_handling_bad_alloc() || is_in_signal_handler()) return;
  jump_to_landing(TrapKind::aborted, what);
}

/// Aborts the process. The report of a crash in user code shows `cause`, which must be a string literal.
[[noreturn]] void crash_with_cause(const char* cause) {
  CrashContext* const context = active_crash_context;
  if (context != nullptr && context->cause == nullptr) context->cause = cause;
  abort_process();
}

/// Returns false in a child process that user code has forked.
bool is_in_user_code() {
  if (TrapLanding::current != nullptr) return true;

  const CrashContext* const context = active_crash_context;
  return context != nullptr && context->marker->thread.load(std::memory_order_relaxed) == gettid();
}

/// Calls the C library's function `name`, unless user code is running.
[[noreturn]] void exit_outside_user_code(const char* name, int status, const char* cause) {
  if (is_in_user_code()) crash_with_cause(cause);
  reinterpret_cast<void (*)(int)>(dlsym(RTLD_NEXT, name))(status);
  abort_process();
}

[[noreturn]] void trap_or_exit(int status) {
  trap_as_aborted("exit()");
  exit_outside_user_code("exit", status, "call to exit()");
}

/// Returns true for a timer or an outcome of an actor that a user owns. Nothing records who has started it.
bool is_work_of_owner(const Application& application, const Delivery& delivery) {
  const ActorType* const type = application.actor(delivery.target.type);
  if (type == nullptr || !type->keys.is_integer() || !is_user(delivery.target.key)) return false;
  const bool has_owner = std::ranges::count(type->handlers, Access::owner, &Handler::access) != 0;
  return has_owner && (delivery.is_timer() || delivery.is_outcome());
}

/// Lets the child of a handler end like any process. It must neither continue as the executor nor record a crash.
void on_fork_in_child() {
  if (TrapLanding::current == nullptr) return;
  TrapLanding::set(nullptr);
  active_crash_context = nullptr;
}

/// Returns "std::terminate()" and the text of the current exception. The result is valid until the thread's next call.
const char* describe_terminate() {
  // The text can exceed the limit, so that TrapReporter cuts it between two characters.
  static constinit thread_local std::array<char, TrapReport::max_what_bytes + 2> text{};
  format_c_string(text, "std::terminate()");

  try {
    if (std::current_exception()) throw;
  } catch (const std::exception& error) {
    format_c_string(text, "std::terminate() was called for an exception: {}", error.what());
  } catch (...) {  // It has no text to show.
  }

  blank_controls({text.data(), std::string_view(text.data()).size()});
  return text.data();
}

std::terminate_handler previous_terminate = nullptr;

/// Replaces the default handler in user code, because that one prints what() with its control characters.
[[noreturn]] void on_terminate() {
  if (!is_in_user_code()) previous_terminate();

  const char* const what = describe_terminate();
  trap_as_aborted(what);

  if (std::current_exception()) log(LogLevel::error, "executor", "{}", what);
  crash_with_cause("call to std::terminate()");
}

void install_process_hooks() {
  previous_terminate = std::set_terminate(on_terminate);
  pthread_atfork(nullptr, nullptr, on_fork_in_child);
}

}  // namespace

std::uint64_t delivery_digest(const Delivery& delivery) {
  const std::uint64_t parts[] = {delivery.target.type, delivery.target.key, delivery.message_type,
                                 delivery.sender.type, delivery.sender.key, delivery.cause_seq,
                                 delivery.request,     kind_of(delivery),   delivery.payload.size()};
  return xxh3_64(std::as_bytes(std::span(parts))) | 1U;
}

Crash record_crash(CrashContext& context) {
  Crash crash{.invocation = context.marker->invocation};
  const Delivery* const delivery = context.delivery != nullptr ? *context.delivery : nullptr;
  // Until its handler starts, an invocation may still show the previous one's message.
  const bool is_current = delivery != nullptr && delivery->target.type == crash.invocation.actor_type &&
                          delivery->target.key == crash.invocation.key &&
                          delivery->message_type == crash.invocation.message_type;
  if (is_current) {
    if (delivery->requester.is_none()) crash.invocation.cause_seq = 0;
    crash.string_key = delivery->target.string_key;
    crash.delivery = delivery_digest(*delivery);
    crash.delivery_kind = kind_of(*delivery);
    crash.is_of_owner = is_work_of_owner(*context.application, *delivery) ? 1 : 0;
  }
  crash.is_in_rebuild = context.marker->is_paused() || context.has_wrong_object ? 1 : 0;
  if (context.file != nullptr && crash.invocation.id.is_valid()) {
    crash.chain = context.batch->chain;
    context.file->store_crash(crash);
  }
  context.marker->has_crashed = 1;
  if (context.marker->store != nullptr) context.marker->store->save();
  return crash;
}

void catch_faults() {
  watch_allocations();
  static std::once_flag once;
  std::call_once(once, install_process_hooks);

  static std::mutex mutex;
  const std::lock_guard lock(mutex);
  struct sigaction action{};
  if (sigaction(SIGILL, nullptr, &action) == 0 && action.sa_sigaction == on_crash_signal) return;
  Backtrace::prepare();
  action = {};
  action.sa_sigaction = on_crash_signal;
  // The signal handler may jump back to the executor. SA_NODEFER leaves the signal mask unchanged meanwhile, so
  // sigsetjmp() need not save the mask, which would take a system call.
  action.sa_flags = SA_SIGINFO | SA_ONSTACK | SA_NODEFER | SA_RESTART;
  for (const auto& [signal, cause] : crash_causes) {
    struct sigaction previous{};
    sigaction(signal, &action, &previous);
    if (previous.sa_sigaction != on_crash_signal) previous_actions[static_cast<std::size_t>(signal)] = previous;
  }
}

void catch_faults_in_test() {
  catch_faults();
  if (thread_signal_stack != nullptr) return;

  // A test framework may install a signal stack for each test, which is too small for libdw.
  thread_local SignalStack stack;
  stack.install();
  is_test_thread = true;
}

void install_crash_handler() {
  catch_faults();
  has_crash_handler.store(true, std::memory_order_relaxed);
}

void set_crash_restart(void (*restart)()) {
  crash_restart.store(restart, std::memory_order_release);
}

void end_after_crash(int signal) {
  const auto restart = crash_restart.load(std::memory_order_acquire);  // Pairs with set_crash_restart().
  if (restart != nullptr) restart();

  std::signal(signal, SIG_DFL);
  raise(signal);
  abort_process();
}

[[gnu::no_stack_protector]] PreparedThread prepare_thread_for_crashes() {
  if (!has_crash_handler.load(std::memory_order_relaxed)) return {};
  thread_local SignalStack stack;
  thread_local const PreparedThread thread = [] {
    PreparedThread own{.id = gettid()};
    pthread_getcpuclockid(pthread_self(), &own.cpu_clock);
    return own;
  }();
  thread_signal_stack = &stack;
  return thread;
}

fmt::memory_buffer describe_invocation(const Application& application, const InvocationInfo& invocation, bool shows_key,
                                       const StringKey& string_key) {
  constexpr std::array kinds{"request", "actor message", "timer", "answer for call", "failure of call",
                             "query",   "invoked",       "save",  "handler"};
  const auto kind = static_cast<std::size_t>(invocation.kind);
  const ActorType* const actor = application.actor(invocation.actor_type);
  const InvocationId& id = invocation.id;
  fmt::memory_buffer text;
  if (id.is_valid()) append_formatted(text, "invocation {}.{}.{} (", id.batch, id.shard, id.ordinal);
  if (invocation.is_starting != 0) append_formatted(text, "the new actor's constructor or start(), run before ");
  append_formatted(text, "{} ", kind < kinds.size() ? kinds[kind] : "?");
  if (invocation.kind == InvocationKind::save) {
    append_formatted(text, "of the hosted objects of ");
  } else {
    append_formatted(text, "{} {} ", application.message_name(invocation.message_type),
                     invocation.kind == InvocationKind::upgrade ? "of" : "to");
  }
  append_formatted(text, "{}", actor != nullptr ? actor->name : "?");
  if (shows_key && (actor == nullptr || actor->keys.is_integer() || !string_key.empty()))
    append_formatted(text, "/{}", detail::PrintedKey({invocation.actor_type, 0, invocation.key, string_key}).view());
  if (invocation.kind == InvocationKind::request || invocation.kind == InvocationKind::invoked)
    append_formatted(text, ", seq {}", invocation.cause_seq);
  if (id.is_valid()) text.push_back(')');
  return text;
}

std::string describe_skip(const Application& application, const Skip& skip, bool shows_key) {
  const ActorType* const actor = application.actor(skip.actor_type);
  const bool has_key = shows_key && actor != nullptr && actor->keys.is_integer();
  if (skip.is_of_saves()) {
    const InvocationInfo save{
        .id = skip.invocation, .key = skip.key, .actor_type = skip.actor_type, .kind = InvocationKind::save};
    return fmt::format(
        "{} crashed the program, so the saves that batches {} to {} demand were skipped; fix save() or the constructor",
        fmt::to_string(describe_invocation(application, save, has_key)), skip.invocation.batch, skip.last_batch);
  }
  return fmt::format(
      "invocation {} ({} to {}{}) crashed the program, and was skipped; in batches {} to {}, the skip {}; fix "
      "the handler{}",
      skip.invocation.text(), application.message_name(skip.message_type), actor != nullptr ? actor->name : "?",
      has_key ? fmt::format("/{}", skip.key) : "", skip.invocation.batch, skip.last_batch, effect_of(skip),
      source_suffix(skip.source.text()));
}

}  // namespace lockstep

// Override the C library's functions that end the program. The linker exports a symbol that the C library also defines,
// so shared libraries call these functions too. An atexit() handler would run too late, because exit() first destroys
// the thread-local objects. _exit() is not overridden, because sanitizers intercept it.
extern "C" void abort() noexcept {
  using namespace lockstep;
  if (can_trap() && !is_in_runtime_library(__builtin_return_address(0))) trap_as_aborted("abort()");
  crash_with_cause("call to abort()");
}

extern "C" void exit(int status) noexcept {
  lockstep::trap_or_exit(status);
}

extern "C" void quick_exit(int status) noexcept {
  lockstep::trap_as_aborted("quick_exit()");
  lockstep::exit_outside_user_code("quick_exit", status, "call to quick_exit()");
}

// The C library's versions of err(3) would bypass the exit() above. A program may use these names for itself.
extern "C" [[gnu::weak]] void verr(int status, const char* format, va_list arguments) {
  vwarn(format, arguments);
  lockstep::trap_or_exit(status);
}

extern "C" [[gnu::weak]] void verrx(int status, const char* format, va_list arguments) {
  vwarnx(format, arguments);
  lockstep::trap_or_exit(status);
}

extern "C" [[gnu::weak]] void err(int status, const char* format, ...) {
  va_list arguments;
  va_start(arguments, format);
  verr(status, format, arguments);
}

extern "C" [[gnu::weak]] void errx(int status, const char* format, ...) {
  va_list arguments;
  va_start(arguments, format);
  verrx(status, format, arguments);
}

// Code from g++ calls this function when it finds a zero divisor. The runtime of a sanitizer may replace it.
extern "C" [[gnu::weak]] void __ubsan_handle_divrem_overflow_abort(void*, void*, void*) {
  if (lockstep::can_trap()) lockstep::jump_to_landing(lockstep::TrapKind::division_by_zero, "");
  raise(SIGFPE);
  lockstep::abort_process();
}

// Code from g++ calls this function when a floating-point number does not fit in an integer.
extern "C" [[gnu::weak]] void __ubsan_handle_float_cast_overflow_abort(void* check, void*) {
  using namespace lockstep;
  struct SourceLocation {  // The start of FloatCastOverflowDataV2 in LLVM's ubsan_handlers.h.
    const char* file;
    std::uint32_t line;
  };
  const auto& place = *static_cast<const SourceLocation*>(check);
  const char* const file = place.file != nullptr ? place.file : "?";
  trap_at(TrapKind::float_conversion, "check the range before the conversion", file, place.line);
  log(LogLevel::error, "program", "{}:{}: {}", file, place.line, trap_text(TrapKind::float_conversion));
  flush_log();
  abort_process();
}

// Override the functions behind assert() and the assertions of libstdc++.
extern "C" void __assert_fail(const char* condition, const char* file, unsigned line, const char* function) noexcept {
  lockstep::trap_at(lockstep::TrapKind::assertion, condition, file, line);
  reinterpret_cast<decltype(&__assert_fail)>(dlsym(RTLD_NEXT, "__assert_fail"))(condition, file, line, function);
  lockstep::abort_process();
}

namespace std {
__attribute__((noreturn)) void __glibcxx_assert_fail(const char* file, int line, const char* function,
                                                     const char* condition) noexcept {
  __assert_fail(condition != nullptr ? condition : "", file != nullptr ? file : "", static_cast<unsigned>(line),
                function);
}
}  // namespace std

namespace {

using AllocateException = void* (*)(std::size_t);

AllocateException library_exception_allocator() {
  static const auto function = reinterpret_cast<AllocateException>(dlsym(RTLD_NEXT, "__cxa_allocate_exception"));
  return function;
}

// The lookup must not happen in a handler, which a timeout may interrupt.
[[maybe_unused]] const AllocateException exception_allocator_at_start = library_exception_allocator();

}  // namespace

// Overrides the function with which each `throw` begins, so that its source line is known after the unwinding. A static
// C++ library replaces this definition.
extern "C" [[gnu::weak]] void* __cxxabiv1::__cxa_allocate_exception(std::size_t bytes) noexcept {
  void* const exception = library_exception_allocator()(bytes);
  lockstep::capture_throw_stack(exception);
  return exception;
}

// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/call_traps.hpp"

#include <ucontext.h>

#include "replay/checks/call_log.hpp"

/// Marks a function that can interrupt a sanitizer's runtime, and so must not call that runtime.
#ifdef __clang__
#define LOCKSTEP_UNINSTRUMENTED [[clang::disable_sanitizer_instrumentation, gnu::no_sanitize_address]]
#else
#define LOCKSTEP_UNINSTRUMENTED [[gnu::no_sanitize_thread, gnu::no_sanitize_address]]
#endif

namespace lockstep {

// Helpers for intercepting a handler's system calls on x86-64 (see CallTraps): they classify, describe and perform a
// call. All functions except rewrite_vdso() are signal-safe.

/// Returns true for a call that manages memory, waits, or prints to stdout or stderr.
[[nodiscard]] bool is_harmless_system_call(long number, greg_t first_argument);
/// An intercepted system call is normally executed by the signal handler that caught it. Returns false if that is
/// unsafe, because the call uses the caller's stack, raises a signal, or creates a child that would inherit the
/// interception settings.
[[nodiscard]] bool can_run_in_signal_handler(long number);
[[nodiscard]] LoggedCall describe_system_call(long number);
/// Runs an intercepted system call on behalf of the interrupted thread. Reads the call's number and arguments from the
/// saved `registers`, and writes the result back to them.
void run_system_call(greg_t* registers);

/// Replaces each vDSO function with its system call. Does nothing if the kernel forbids writes to /proc/self/mem.
void rewrite_vdso();
/// Returns true if `address` is just after the syscall instruction in a function that rewrite_vdso() replaced.
[[nodiscard]] bool is_rewritten_vdso(std::uintptr_t address);

}  // namespace lockstep

#ifdef __x86_64__

#include <dlfcn.h>
#include <fcntl.h>
#include <sys/syscall.h>

#include <algorithm>
#include <string>

#include "base/descriptor.hpp"

namespace lockstep {
namespace {

struct NamedSystemCall {
  long number;
  CallKind kind;
  const char* name;
};

/// Names of common system calls, for reports. Calls that are missing from this list are forbidden in handlers too.
constexpr NamedSystemCall named_system_calls[] = {
    {SYS_clock_gettime, CallKind::clock, "clock_gettime"},
    {SYS_clock_getres, CallKind::clock, "clock_getres"},
    {SYS_gettimeofday, CallKind::clock, "gettimeofday"},
    {SYS_time, CallKind::clock, "time"},
    {SYS_getrandom, CallKind::entropy, "getrandom"},
    {SYS_getcpu, CallKind::environment, "getcpu"},
    {SYS_getpid, CallKind::environment, "getpid"},
    {SYS_gettid, CallKind::environment, "gettid"},
    {SYS_sched_getaffinity, CallKind::environment, "sched_getaffinity"},
    {SYS_uname, CallKind::environment, "uname"},
    {SYS_access, CallKind::file, "access"},
    {SYS_newfstatat, CallKind::file, "stat"},
    {SYS_openat, CallKind::file, "openat"},
    {SYS_pread64, CallKind::file, "pread"},
    {SYS_read, CallKind::file, "read"},
    {SYS_socket, CallKind::file, "socket"},
    {SYS_write, CallKind::file, "write"},
    {SYS_clone, CallKind::thread, "clone"},
    {SYS_clone3, CallKind::thread, "clone3"},
    {SYS_fork, CallKind::thread, "fork"},
    {SYS_vfork, CallKind::thread, "vfork"},
};

std::array<std::uintptr_t, std::size(named_system_calls)> vdso_return_instructions;

}  // namespace

LOCKSTEP_UNINSTRUMENTED bool is_harmless_system_call(long number, greg_t first_argument) {
  switch (number) {
    case SYS_brk:
    case SYS_madvise:
    case SYS_mmap:
    case SYS_mprotect:
    case SYS_mremap:
    case SYS_munmap:
    case SYS_clock_nanosleep:
    case SYS_futex:
    case SYS_nanosleep:
    case SYS_sched_yield:
      return true;
    case SYS_fstat:
    case SYS_ioctl:
    case SYS_newfstatat:
    case SYS_write:
    case SYS_writev:
      return static_cast<int>(first_argument) == STDOUT_FILENO || static_cast<int>(first_argument) == STDERR_FILENO;
    case SYS_sigaltstack:
      return first_argument == 0;  // AddressSanitizer queries the signal stack for each exception.
    default:
      return false;
  }
}

bool can_run_in_signal_handler(long number) {
  constexpr long others[] = {SYS_execve, SYS_execveat, SYS_kill, SYS_rt_sigreturn, SYS_sigaltstack, SYS_tgkill};
  return describe_system_call(number).kind != CallKind::thread && std::ranges::count(others, number) == 0;
}

LoggedCall describe_system_call(long number) {
  for (const NamedSystemCall& call : named_system_calls)
    if (call.number == number) return {.kind = call.kind, .name = call.name, .number = number};
  return {.number = number};
}

LOCKSTEP_UNINSTRUMENTED void run_system_call(greg_t* registers) {
  asm volatile("movq %4, %%r10; movq %5, %%r8; movq %6, %%r9; syscall"
               : "+a"(registers[REG_RAX])
               : "D"(registers[REG_RDI]), "S"(registers[REG_RSI]), "d"(registers[REG_RDX]), "r"(registers[REG_R10]),
                 "r"(registers[REG_R8]), "r"(registers[REG_R9])
               : "rcx", "r8", "r9", "r10", "r11", "memory");
}

void rewrite_vdso() {
  void* const vdso = dlopen("linux-vdso.so.1", RTLD_LAZY | RTLD_NOLOAD);
  const Descriptor memory(::open("/proc/self/mem", O_WRONLY | O_CLOEXEC));
  if (vdso == nullptr || !memory.is_open()) return;
  std::size_t rewritten = 0;
  for (const NamedSystemCall& call : named_system_calls) {
    const auto entry = reinterpret_cast<std::uintptr_t>(dlsym(vdso, (std::string("__vdso_") + call.name).c_str()));
    // mov $number, %eax; syscall; ret. Functions are 16-byte aligned, so these 8 bytes always fit.
    const std::uint64_t code = 0xC3'050F'00000000'B8 | static_cast<std::uint64_t>(call.number) << 8U;
    if (entry != 0 && entry % 16 == 0 && pwrite(memory.get(), &code, sizeof code, static_cast<off_t>(entry)) > 0)
      vdso_return_instructions[rewritten++] = entry + sizeof code - 1;
  }
}

bool is_rewritten_vdso(std::uintptr_t address) {
  return std::ranges::count(vdso_return_instructions, address) != 0;
}

}  // namespace lockstep

#endif

#ifdef __x86_64__

#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/single_threaded.h>
#include <sys/syscall.h>
#include <ucontext.h>
#include <unistd.h>
#include <unwind.h>

#include <algorithm>
#include <cstdlib>
#include <fstream>
#include <mutex>
#include <string>

namespace lockstep {
namespace {

/// The argument of the raw rt_sigaction(2) system call. sigaction(3) is avoided because sanitizers intercept it and
/// would block SIGSYS while the signal handler runs.
struct KernelAction {
  void (*handler)(int, siginfo_t*, void*) = nullptr;
  std::uint64_t flags = 0;
  std::uintptr_t restorer = 0;
  std::uint64_t mask = 0;
};
constexpr std::uint64_t has_restorer = 0x04000000;  // SA_RESTORER
constexpr int from_user_dispatch = 2;               // SYS_USER_DISPATCH
constexpr std::uint64_t trap_signals = 1ULL << (SIGSYS - 1) | 1ULL << (SIGSEGV - 1);

/// Address of the C library's signal return trampoline. Its rt_sigreturn system call must not be intercepted.
std::uintptr_t signal_restorer = 0;
constexpr unsigned long signal_restorer_bytes = 16;

std::mutex trap_handlers_mutex;  // Protects the next three variables.
int threads_with_traps = 0;
KernelAction previous_sigsys;
KernelAction previous_sigsegv;

// `environ` is pointed at this copy, whose first page is protected so that reading the environment faults. One page is
// enough, because every lookup of a variable starts at the first entry.
alignas(4096) char* environ_copy[8192];

struct ThreadTraps {
  /// Turns the interception of system calls on or off. The kernel reads this byte on each system call.
  volatile char selector = SYSCALL_DISPATCH_FILTER_ALLOW;
  bool exists = false;
  bool counter_faults = false;
  bool environ_faults = false;
  char** real_environ = nullptr;  ///< Null if the environment is not watched.
};
constinit thread_local ThreadTraps thread_traps;

void exchange_action(int signal, const KernelAction* action, KernelAction* previous) {
  syscall(SYS_rt_sigaction, signal, action, previous, sizeof(std::uint64_t));
}

void set_counter_faults(bool on) {
  if (thread_traps.counter_faults != on) syscall(SYS_prctl, PR_SET_TSC, on ? PR_TSC_SIGSEGV : PR_TSC_ENABLE);
  thread_traps.counter_faults = on;
}

void set_environ_faults(bool on) {
  if (thread_traps.real_environ == nullptr || thread_traps.environ_faults == on) return;
  syscall(SYS_mprotect, environ_copy, 1UL, on ? PROT_NONE : PROT_READ | PROT_WRITE);
  thread_traps.environ_faults = on;
}

/// Stops intercepting system calls, rdtsc and reads of `environ` until the next arm().
void suspend_traps() {
  CallTraps::disarm();
  set_counter_faults(false);
  set_environ_faults(false);
}

void forward_signal(const KernelAction& previous, int signal, siginfo_t* info, void* context) {
  suspend_traps();
  const auto handler = reinterpret_cast<std::uintptr_t>(previous.handler);
  if (handler > reinterpret_cast<std::uintptr_t>(SIG_IGN) && (previous.flags & SA_RESETHAND) == 0)
    return previous.handler(signal, info, context);
  exchange_action(signal, &previous, nullptr);
  raise(signal);
}

void log_system_call(long number, greg_t* registers) {
  const greg_t instruction = registers[REG_RIP];
  const greg_t stack = registers[REG_RSP];
  // glibc's clone() and the vDSO functions that lockstep has patched have no unwind information. For those, adjust the
  // registers so that the backtrace starts at the caller.
  const bool is_clone = (number == SYS_clone || number == SYS_clone3) &&
                        _Unwind_FindEnclosingFunction(reinterpret_cast<void*>(instruction)) == nullptr;
  if (is_clone || is_rewritten_vdso(static_cast<std::uintptr_t>(instruction))) {
    registers[REG_RIP] = *reinterpret_cast<const greg_t*>(stack) - 1;
    registers[REG_RSP] += greg_t{sizeof(greg_t)};
  }
  CallLog::add(describe_system_call(number), static_cast<std::uintptr_t>(registers[REG_RIP]));
  registers[REG_RIP] = instruction;
  registers[REG_RSP] = stack;
}

/// Emulates rt_sigprocmask(2) by editing the mask that the kernel restores when this signal handler returns. Never
/// blocks SIGSYS or SIGSEGV, because the next intercepted event would then kill the process.
LOCKSTEP_UNINSTRUMENTED void change_signal_mask(ucontext_t& context) {
  greg_t* const registers = context.uc_mcontext.gregs;
  auto& mask = context.uc_sigmask.__val[0];
  const std::uint64_t previous = mask;
  if (const auto* const set = reinterpret_cast<const std::uint64_t*>(registers[REG_RSI])) {
    const auto how = static_cast<int>(registers[REG_RDI]);
    mask = (how == SIG_BLOCK ? mask | *set : how == SIG_UNBLOCK ? mask & ~*set : *set) & ~trap_signals;
  }
  if (registers[REG_RDX] != 0) *reinterpret_cast<std::uint64_t*>(registers[REG_RDX]) = previous;
  registers[REG_RAX] = 0;
}

LOCKSTEP_UNINSTRUMENTED void on_system_call(int signal, siginfo_t* info, void* context) {
  if (info->si_code != from_user_dispatch) return forward_signal(previous_sigsys, signal, info, context);
  const long number = info->si_syscall;
  if (number == SYS_rt_sigprocmask) return change_signal_mask(*static_cast<ucontext_t*>(context));
  greg_t* const registers = static_cast<ucontext_t*>(context)->uc_mcontext.gregs;
  thread_traps.selector = SYSCALL_DISPATCH_FILTER_ALLOW;
  if (!is_harmless_system_call(number, registers[REG_RDI])) {
    log_system_call(number, registers);
    if (!can_run_in_signal_handler(number)) {
      // Step back over the 2-byte syscall instruction, so that the thread repeats it with interception turned off.
      registers[REG_RIP] -= 2;
      return suspend_traps();
    }
  }
  run_system_call(registers);
  thread_traps.selector = SYSCALL_DISPATCH_FILTER_BLOCK;
}

LOCKSTEP_UNINSTRUMENTED bool reads_cycle_counter(const std::uint8_t* code) {
  return code[0] == 0x0F && (code[1] == 0x31 || (code[1] == 0x01 && code[2] == 0xF9));  // rdtsc or rdtscp
}

/// Handles the SIGSEGV from a read of `environ` or from rdtsc. Logs the event and stops intercepting it until the next
/// arm(), so that the instruction succeeds when it is retried.
void on_fault(int signal, siginfo_t* info, void* context) {
  const char selector = thread_traps.selector;
  CallTraps::disarm();
  const auto instruction = static_cast<std::uintptr_t>(static_cast<ucontext_t*>(context)->uc_mcontext.gregs[REG_RIP]);
  if (thread_traps.environ_faults && info->si_addr >= environ_copy && info->si_addr < std::end(environ_copy)) {
    set_environ_faults(false);
    CallLog::add({.kind = CallKind::environment, .name = "environ"}, instruction);
  } else if (info->si_code == SI_KERNEL && reads_cycle_counter(reinterpret_cast<const std::uint8_t*>(instruction))) {
    // A new thread inherits the rdtsc trap (PR_SET_TSC), but its `counter_faults` starts as false. Set the flag first,
    // because set_counter_faults(false) would otherwise leave the trap enabled.
    thread_traps.counter_faults = true;
    set_counter_faults(false);
    CallLog::add({.kind = CallKind::clock, .name = "rdtsc"}, instruction);
  } else {
    return forward_signal(previous_sigsegv, signal, info, context);
  }
  thread_traps.selector = selector;
}

bool set_user_dispatch(bool on) {
  if (!on) return prctl(PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_OFF, 0UL, 0UL, 0UL) == 0;
  return prctl(PR_SET_SYSCALL_USER_DISPATCH, PR_SYS_DISPATCH_ON, signal_restorer, signal_restorer_bytes,
               &thread_traps.selector) == 0;
}

/// Returns true under a debugger or Valgrind, where interception is unusable. A debugger would stop at each signal, and
/// Valgrind makes system calls of its own.
bool is_debugged() {
  std::ifstream status("/proc/self/status");
  for (std::string line; std::getline(status, line);)
    if (line.starts_with("TracerPid:") && line != "TracerPid:\t0") return true;
  const char* const preloaded = std::getenv("LD_PRELOAD");
  return preloaded != nullptr && std::string_view(preloaded).contains("vgpreload");
}

std::string_view prepare_process_for_traps() {
  if (is_debugged()) return "a debugger is attached";
  struct sigaction unchanged{};
  sigaction(SIGSYS, nullptr, &unchanged);
  // Find the C library's signal return trampoline: reinstalling the action stores its address in sa_restorer.
  sigaction(SIGSYS, &unchanged, nullptr);
  KernelAction installed;
  exchange_action(SIGSYS, nullptr, &installed);
  signal_restorer = installed.restorer;
  if (signal_restorer == 0 || !set_user_dispatch(true)) return "the kernel lacks Syscall User Dispatch (Linux 5.11)";
  set_user_dispatch(false);
  rewrite_vdso();
  return "";
}

void watch_environ() {
  if (__libc_single_threaded == 0 || environ == nullptr) return;
  std::size_t count = 0;
  while (environ[count] != nullptr) ++count;
  if (count >= std::size(environ_copy)) return;
  std::copy_n(environ, count + 1, environ_copy);
  thread_traps.real_environ = environ;
  environ = environ_copy;
}

}  // namespace

std::string_view CallTraps::why_unavailable() {
  static const std::string_view reason = prepare_process_for_traps();
  return reason;
}

CallTraps::CallTraps() {
  if (!why_unavailable().empty()) return;
  // Install the signal handlers only while a CallTraps exists, because test frameworks replace them for each test.
  if (const std::lock_guard lock(trap_handlers_mutex); threads_with_traps++ == 0) {
    const KernelAction system_call{on_system_call, SA_SIGINFO | SA_NODEFER | has_restorer, signal_restorer};
    const KernelAction fault{on_fault, system_call.flags | SA_ONSTACK, signal_restorer};
    exchange_action(SIGSYS, &system_call, &previous_sigsys);
    exchange_action(SIGSEGV, &fault, &previous_sigsegv);
  }
  syscall(SYS_rt_sigprocmask, SIG_UNBLOCK, &trap_signals, &previous_mask_, sizeof trap_signals);
  watch_environ();
  set_user_dispatch(true);
  thread_traps.exists = true;
}

CallTraps::~CallTraps() {
  if (!thread_traps.exists) return;
  suspend_traps();
  set_user_dispatch(false);
  if (thread_traps.real_environ != nullptr && environ == environ_copy) environ = thread_traps.real_environ;
  thread_traps.real_environ = nullptr;
  thread_traps.exists = false;
  pthread_sigmask(SIG_SETMASK, &previous_mask_, nullptr);
  if (const std::lock_guard lock(trap_handlers_mutex); --threads_with_traps == 0) {
    exchange_action(SIGSYS, &previous_sigsys, nullptr);
    exchange_action(SIGSEGV, &previous_sigsegv, nullptr);
  }
}

void CallTraps::arm() {
  if (!thread_traps.exists) return;
  set_counter_faults(true);
  set_environ_faults(__libc_single_threaded != 0);
  thread_traps.selector = SYSCALL_DISPATCH_FILTER_BLOCK;
}

void CallTraps::disarm() {
  thread_traps.selector = SYSCALL_DISPATCH_FILTER_ALLOW;
}

}  // namespace lockstep

#else

namespace lockstep {

std::string_view CallTraps::why_unavailable() {
  return "trapping system calls requires x86-64";
}
CallTraps::CallTraps() = default;
CallTraps::~CallTraps() = default;
void CallTraps::arm() {}
void CallTraps::disarm() {}

}  // namespace lockstep

#endif

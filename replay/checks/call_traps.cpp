// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/call_traps.hpp"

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

#include "replay/checks/call_log.hpp"
#include "replay/checks/system_calls.hpp"

// NOLINTBEGIN(performance-no-int-to-ptr): registers store addresses as integers.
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
// NOLINTEND(performance-no-int-to-ptr)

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

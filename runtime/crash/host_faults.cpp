// SPDX-License-Identifier: Apache-2.0
#include "runtime/crash/host_faults.hpp"

#include <dlfcn.h>
#include <unwind.h>

#include <algorithm>
#include <array>
#include <atomic>
#include <cerrno>
#include <cstdint>
#include <exception>
#include <mutex>
#include <new>

#include "runtime/crash/backtrace.hpp"
#include "runtime/crash/crash_handler.hpp"

namespace lockstep {
namespace {

/// Identifies one run of user code. A flag would have to be cleared for each message.
struct UserCodeRun {
  const CrashMarker* marker = nullptr;
  std::uint64_t step = 0;

  bool operator==(const UserCodeRun&) const = default;
};

constinit thread_local UserCodeRun run_with_failed_new;
std::new_handler previous_new_handler = nullptr;

UserCodeRun current_user_code_run() {
  if (active_crash_context == nullptr) return {};

  const CrashMarker* const marker = active_crash_context->marker;
  return {marker, marker->steps.load(std::memory_order_relaxed)};
}

void on_failed_new() {
  run_with_failed_new = current_user_code_run();
  if (previous_new_handler == nullptr) throw std::bad_alloc();
  previous_new_handler();
}

/// Returns the address at which the object that contains `code` is loaded, or null.
const void* loaded_object_of(const void* code) {
  Dl_info info{};
  return code != nullptr && dladdr(code, &info) != 0 ? info.dli_fbase : nullptr;
}

}  // namespace

void watch_allocations() {
  run_with_failed_new = {};  // The new executor's marker may have the address of an earlier one.

  static std::once_flag once;
  std::call_once(once, [] {
    previous_new_handler = std::get_new_handler();
    std::set_new_handler(on_failed_new);
  });
}

bool has_allocation_failed() {
  if (errno == ENOMEM) return true;  // HandlerEnvironment clears errno before each handler.
  return run_with_failed_new.marker != nullptr && run_with_failed_new == current_user_code_run();
}

bool is_handling_bad_alloc() {
  if (std::current_exception() == nullptr) return false;

  try {
    throw;
  } catch (const std::bad_array_new_length&) {  // Every member throws it.
    return false;
  } catch (const std::bad_alloc&) {
    return true;
  } catch (...) {
    return false;
  }
}

bool is_in_runtime_library(const void* code) {
  if (is_in_executable(reinterpret_cast<std::uintptr_t>(code))) return false;

  const void* const library = loaded_object_of(code);
  if (library == nullptr) return false;

  constexpr std::array functions{"malloc", "_Unwind_Resume", "__ubsan_handle_builtin_unreachable"};
  return std::ranges::any_of(functions,
                             [&](const char* name) { return loaded_object_of(dlsym(RTLD_NEXT, name)) == library; });
}

bool is_in_signal_handler() {
  const auto visit = [](_Unwind_Context* frame, void* is_interrupted) {
    int* const result = static_cast<int*>(is_interrupted);
    _Unwind_GetIPInfo(frame, result);
    return *result != 0 ? _URC_END_OF_STACK : _URC_NO_REASON;
  };

  int is_interrupted = 0;
  _Unwind_Backtrace(visit, &is_interrupted);
  return is_interrupted != 0;
}

}  // namespace lockstep

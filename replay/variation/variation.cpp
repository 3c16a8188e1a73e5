// SPDX-License-Identifier: Apache-2.0
#include "replay/variation/variation.hpp"

#include <fmt/format.h>
#include <sched.h>
#include <sys/time.h>
#include <unistd.h>

#include <ctime>
#include <fstream>
#include <map>

#include "replay/intercept/imports.hpp"

namespace lockstep {
namespace {

/// How far the "clock" replay moves the clock ahead. The value changes every calendar field from the year to the
/// second, and also the day of the week.
constexpr std::time_t clock_shift_s = ((400 * 24 + 13) * 60 + 17) * 60 + 19;
constexpr int added_cpus = 5;

int shifted_clock_gettime(void* original, clockid_t clock, timespec* now) {
  const int status = reinterpret_cast<int (*)(clockid_t, timespec*)>(original)(clock, now);
  if (status == 0) now->tv_sec += clock_shift_s;
  return status;
}

int shifted_gettimeofday(void* original, timeval* now, void* zone) {
  const int status = reinterpret_cast<int (*)(timeval*, void*)>(original)(now, zone);
  if (status == 0 && now != nullptr) now->tv_sec += clock_shift_s;
  return status;
}

std::time_t shifted_time(void* original, std::time_t* copy) {
  const std::time_t now = reinterpret_cast<std::time_t (*)(std::time_t*)>(original)(nullptr) + clock_shift_s;
  return copy != nullptr ? *copy = now : now;
}

bool shift_clock() {
  return wrap_imports({wrapper<shifted_clock_gettime>("clock_gettime"), wrapper<shifted_gettimeofday>("gettimeofday"),
                       wrapper<shifted_time>("time")});
}

int raised_nprocs(void* original) {
  return reinterpret_cast<int (*)()>(original)() + added_cpus;
}

long raised_sysconf(void* original, int name) {
  const bool counts_cpus = name == _SC_NPROCESSORS_ONLN || name == _SC_NPROCESSORS_CONF;
  return reinterpret_cast<long (*)(int)>(original)(name) + (counts_cpus ? added_cpus : 0);
}

/// Reports more CPUs than the host has, and allows the process to use only one.
bool change_cpu_count() {
  cpu_set_t one{};
  CPU_SET(static_cast<std::size_t>(sched_getcpu()), &one);
  return sched_setaffinity(0, sizeof one, &one) == 0 &&
         wrap_imports({wrapper<raised_nprocs>("get_nprocs"), wrapper<raised_sysconf>("sysconf")});
}

bool has_maskable_cpu_features() {
#ifdef __x86_64__
  return __builtin_cpu_supports("avx");
#else
  return false;
#endif
}

/// Changes this process's heap, clock or CPU count as `variation` requires. Returns the reason if the requested change
/// cannot take effect, and otherwise "".
std::string vary_process(std::string_view variation) {
  const bool controls_heap = HandlerHeap::install(
      {.fill = variation == "heap-fill" ? garbage_byte : std::uint8_t{0}, .descending = variation == "heap-order"});
  if (variation.starts_with("heap-") && !controls_heap) return "the executable contains its own allocator";
  if (variation == "clock" && !shift_clock()) return "the executable contains its own clock functions";
  if (variation == "cpu-count" && !change_cpu_count()) return "the number of CPUs cannot be changed";
  if (variation == "cpu-features" && !has_maskable_cpu_features())
    return "disabling CPU features requires an x86-64 CPU with AVX";
  if (variation == "addresses" && std::ifstream("/proc/sys/kernel/randomize_va_space").get() == '0')
    return "kernel.randomize_va_space is 0";
  if (variation == "calls" && !CallTraps::why_unavailable().empty())
    return fmt::format("only known library functions were checked, because {}", CallTraps::why_unavailable());
  return "";
}

bool is_needed_to_run(std::string_view name) {
  return name.starts_with("LD_") || name.ends_with("SAN_OPTIONS") || name == "GLIBC_TUNABLES";
}

}  // namespace

std::vector<std::string> environment_for(std::string_view variation) {
  std::map<std::string, std::string> values;
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string text = *entry;
    const std::string name = text.substr(0, text.find('='));
    if (variation != "environment" || is_needed_to_run(name)) values.emplace(name, text.substr(text.find('=') + 1));
  }
  const auto append = [](std::string& list, const char* item) { list.append(list.empty() ? "" : ":").append(item); };
  // StackFiller fills the stack so that uninitialised local variables hold a known pattern. Disable lazy binding, which
  // would overwrite the pattern, and the AddressSanitizer mode that moves local variables off the stack.
  values["LD_BIND_NOW"] = "1";
  append(values["ASAN_OPTIONS"], "detect_stack_use_after_return=0");
  if (variation == "environment")
    values.insert({{"TZ", "ODD+11:43"}, {"LC_ALL", "POSIX"}, {"HOME", "/nonexistent"}, {"USER", "nobody"}});
  if (variation == "cpu-features") append(values["GLIBC_TUNABLES"], "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX,-AVX2,-AVX512F");
  std::vector<std::string> entries;
  for (const auto& [name, value] : values) entries.push_back(fmt::format("{}={}", name, value));
  return entries;
}

VariedConditions::VariedConditions(std::string_view variation, Execution& execution)
    : shortfall_(vary_process(variation)) {
  if (variation == "calls") {
    call_checker_.emplace(execution.host(0));
    traps_.emplace();
    return;
  }
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    heaps_.emplace_back(execution.host(i));
    stacks_.emplace_back(execution.host(i), variation == "stack-fill" ? garbage_byte : std::uint8_t{0});
  }
}

}  // namespace lockstep

// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/variation.hpp"

#include <fmt/format.h>

#include <cstdlib>
#include <fstream>

namespace lockstep {
namespace {

bool has_maskable_cpu_features() {
#ifdef __x86_64__
  return __builtin_cpu_supports("avx");
#else
  return false;
#endif
}

/// Changes this process's heap as `variation` requires. Returns the reason if the requested change
/// cannot take effect, and otherwise "".
std::string vary_process(std::string_view variation) {
  const bool controls_heap = HandlerHeap::install(
      {.fill = variation == "heap-fill" ? garbage_byte : std::uint8_t{0}, .descending = variation == "heap-order"});
  if (variation.starts_with("heap-") && !controls_heap) return "the executable contains its own allocator";
  if (variation == "cpu-features" && !has_maskable_cpu_features())
    return "disabling CPU features requires an x86-64 CPU with AVX";
  if (variation == "addresses" && std::ifstream("/proc/sys/kernel/randomize_va_space").get() == '0')
    return "kernel.randomize_va_space is 0";
  if (variation == "calls" && !CallTraps::why_unavailable().empty())
    return fmt::format("only known library functions were checked, because {}", CallTraps::why_unavailable());
  return "";
}

}  // namespace

std::vector<std::string> environment_for(std::string_view variation) {
  const auto extended = [](const char* name, const char* item) {
    const char* const list = std::getenv(name);
    return list == nullptr || *list == '\0' ? fmt::format("{}={}", name, item)
                                            : fmt::format("{}={}:{}", name, list, item);
  };
  // StackFiller fills the stack so that uninitialised local variables hold a known pattern. Disable lazy binding, which
  // would overwrite the pattern, and the AddressSanitizer mode that moves local variables off the stack.
  std::vector<std::string> entries{"LD_BIND_NOW=1", extended("ASAN_OPTIONS", "detect_stack_use_after_return=0")};
  if (variation == "cpu-features")
    entries.push_back(extended("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-FMA,-FMA4,-AVX,-AVX2,-AVX512F"));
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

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

VariedConditions::VariedConditions(std::string_view variation, Execution& execution, bool hashes_hosted)
    : shortfall_(vary_process(variation)), varies_heap_(variation.starts_with("heap-")) {
  const bool has_hosted = hashes_hosted && execution.application().has_hosted_objects();
  const bool rebuilds = variation == "rebuild";
  if (variation == "calls") {
    call_checker_.emplace(execution.host(0));
    if (has_hosted)
      hosted_.emplace_back(execution.host(0), HostedChecker::Options{.hashes = true, .watcher = call_checker()});
    traps_.emplace();
    return;
  }
  for (std::uint32_t i = 0; i < execution.executors(); ++i) {
    heaps_.emplace_back(execution.host(i));
    if (has_hosted)
      hosted_.emplace_back(
          execution.host(i),
          HostedChecker::Options{
              .hashes = true, .checks_rebuilds = rebuilds, .evicts = rebuilds, .watcher = &heaps_.back()});
    stacks_.emplace_back(execution.host(i), variation == "stack-fill" ? garbage_byte : std::uint8_t{0});
  }
}

std::string VariedConditions::shortfall() const {
  if (varies_heap_ && !hosted_.empty() && HandlerHeap::has_overflowed())
    return "the hosted objects outgrew the 256 MiB of the varied heap; check a journal with a smaller state";
  for (const HostedChecker& checker : hosted_)
    if (!checker.digest_failure().empty()) return checker.digest_failure();
  return shortfall_;
}

std::uint64_t VariedConditions::take_hosted_digest(const Address& actor) {
  std::uint64_t digest = 0;
  for (HostedChecker& checker : hosted_) digest ^= checker.take_digest(actor);
  return digest;
}

std::uint64_t VariedConditions::final_hosted_digest() {
  std::uint64_t sum = 0;
  for (HostedChecker& checker : hosted_) sum += checker.final_digest();
  return sum;
}

Result<void> VariedConditions::check_rebuilds() {
  for (HostedChecker& checker : hosted_) {
    checker.finish();
    if (const auto finding = checker.take_finding()) return fail(ErrorCode::diverged, finding->text());
  }
  return {};
}

}  // namespace lockstep

// SPDX-License-Identifier: Apache-2.0
#pragma once

/// Issues the CPU's spin-wait hint.

namespace lockstep {

inline void cpu_relax() {
#if defined(__x86_64__) || defined(__i386__)
  __builtin_ia32_pause();
#elif defined(__aarch64__)
  asm volatile("yield");
#endif
}

}  // namespace lockstep

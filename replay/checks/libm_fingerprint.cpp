// SPDX-License-Identifier: Apache-2.0
#include "replay/checks/libm_fingerprint.hpp"

#include <dlfcn.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <complex>
#include <random>
#include <ranges>
#include <string>

#include "lockstep/address.hpp"
#include "lockstep/detail/canonical_nan.hpp"
#include "lockstep/detail/key.hpp"
#include "replay/checks/imports.hpp"

namespace lockstep {
namespace {

enum class LibmSignature { unary, binary, two_results, complex_to_real, complex_unary, complex_binary };

constexpr std::pair<LibmSignature, std::string_view> inexact_functions[] = {
    {LibmSignature::unary,
     "sin cos tan asin acos atan sinh cosh tanh asinh acosh atanh exp exp2 exp10 expm1 log log2 log10 log1p cbrt erf "
     "erfc lgamma tgamma j0 j1 y0 y1"},
    {LibmSignature::binary, "atan2 hypot pow"},
    {LibmSignature::two_results, "sincos"},
    {LibmSignature::complex_to_real, "cabs carg"},
    {LibmSignature::complex_unary, "csin ccos ctan csinh ccosh ctanh cexp clog csqrt"},
    {LibmSignature::complex_binary, "cpow"},
};

/// Returns the one or two results of `function`. On x86-64 and aarch64, std::complex is passed like C's complex types.
template <class Real, class Complex = std::complex<Real>>
Complex call_libm(void* function, LibmSignature signature, Real x, Real y) {
  switch (signature) {
    case LibmSignature::unary:
      return reinterpret_cast<Real (*)(Real)>(function)(x);
    case LibmSignature::binary:
      return reinterpret_cast<Real (*)(Real, Real)>(function)(x, y);
    case LibmSignature::complex_to_real:
      return reinterpret_cast<Real (*)(Complex)>(function)({x, y});
    case LibmSignature::complex_unary:
      return reinterpret_cast<Complex (*)(Complex)>(function)({x, y});
    case LibmSignature::complex_binary:
      return reinterpret_cast<Complex (*)(Complex, Complex)>(function)({x, y}, {y, x});
    case LibmSignature::two_results:
      reinterpret_cast<void (*)(Real, Real*, Real*)>(function)(x, &x, &y);
  }
  return {x, y};
}

template <class Real>
void sample_libm(const std::string& name, LibmSignature signature, cluster::LibmFingerprint& fingerprint) {
  constexpr int samples = 1 << 15;  // Two implementations of a function agree on almost all arguments.
  void* const function = dlsym(RTLD_DEFAULT, name.c_str());
  if (function == nullptr) return;
  fingerprint.functions = detail::hash_word(name_id(name), fingerprint.functions);
  std::mt19937_64 random(1);
  for (int i = 0; i < samples; ++i) {
    // The limit of the magnitude cycles from 1/2 to 64.
    const auto draw = [&] { return std::ldexp(static_cast<Real>(static_cast<std::int64_t>(random())), i % 8 - 64); };
    const Real x = draw();
    const auto result = call_libm(function, signature, x, draw());
    for (const Real part : {result.real(), result.imag()}) {
      const double canonical = detail::with_canonical_nan(static_cast<double>(part));
      // An odd factor keeps each earlier difference.
      fingerprint.results =
          std::rotl(fingerprint.results ^ std::bit_cast<std::uint64_t>(canonical), 29) * 0x9E3779B97F4A7C15U;
    }
  }
}

cluster::LibmFingerprint sample_imported_libm() {
  // Every program links these libraries. The rest of lockstep imports no inexact function.
  constexpr std::string_view own_libraries[] = {"/libflatbuffers.", "/libsqlite3.", "/libtomlplusplus."};
  const std::vector<std::string_view> imports = imported_symbols(own_libraries);
  const auto is_imported = [&](std::string_view name) { return std::ranges::contains(imports, name); };
  cluster::LibmFingerprint fingerprint;
  for (const auto& [signature, names] : inexact_functions) {
    for (const auto word : std::views::split(names, ' ')) {
      const std::string name(word.begin(), word.end());
      if (is_imported(name)) sample_libm<double>(name, signature, fingerprint);
      if (is_imported(name + 'f')) sample_libm<float>(name + 'f', signature, fingerprint);
    }
  }
  return fingerprint;
}

}  // namespace

cluster::LibmFingerprint libm_fingerprint() {
  static const cluster::LibmFingerprint fingerprint = sample_imported_libm();
  return fingerprint;
}

}  // namespace lockstep

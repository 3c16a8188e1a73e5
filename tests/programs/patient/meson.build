# SPDX-License-Identifier: Apache-2.0
patients = []
foreach release : ['1', '2']
  patients += executable('patient-' + release, 'patient.cpp', poison_messages, cpp_args: '-DPATIENT_RELEASE=' + release,
    include_directories: '../poison', dependencies: [regions_dep, redis_dep, tools_dep, cold_pch_dep], override_options: cold_code)
endforeach

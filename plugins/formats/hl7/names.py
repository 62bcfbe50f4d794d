"""The names of fields and components: those of HL7 v2.5.1 in lower case, from hl7apy, and shorter ones for the leading
fields of common segments. The short names do not load hl7apy. A colon gives their data type."""

import re
from functools import lru_cache
from typing import Any, Final

from esb_plugins.formats.hl7.structures import DEFAULT_VERSION, LAST_VERSION, definitions_of

_SHORT_NAMES: Final = {
    "MSH": """field_separator encoding_characters sending_application:HD sending_facility:HD receiving_application:HD
        receiving_facility:HD date_time_of_message security message_type:MSG message_control_id processing_id
        version_id sequence_number continuation_pointer accept_acknowledgment_type application_acknowledgment_type
        country_code character_set principal_language:CE""",
    "MSA": "acknowledgment_code message_control_id text_message",
    "ERR": """error_code_and_location error_location error_code:CE severity application_error_code:CE
        application_error_parameter diagnostic_information user_message""",
    "EVN": """event_type_code recorded_date_time planned_date_time event_reason_code operator_id:XCN event_occurred
        event_facility:HD""",
    "PID": """set_id patient_id:CX patient_identifier_list:CX alternate_patient_id:CX patient_name:XPN
        mothers_maiden_name:XPN date_time_of_birth administrative_sex patient_alias:XPN race:CE patient_address:XAD
        county_code phone_number_home:XTN phone_number_business:XTN primary_language:CE marital_status:CE religion:CE
        patient_account_number:CX ssn_number drivers_license_number mothers_identifier:CX ethnic_group:CE birth_place
        multiple_birth_indicator birth_order citizenship:CE veterans_military_status:CE nationality:CE
        patient_death_date_and_time patient_death_indicator""",
    "PV1": """set_id patient_class assigned_patient_location:PL admission_type preadmit_number:CX
        prior_patient_location:PL attending_doctor:XCN referring_doctor:XCN consulting_doctor:XCN hospital_service
        temporary_location:PL preadmit_test_indicator readmission_indicator admit_source ambulatory_status
        vip_indicator admitting_doctor:XCN patient_type visit_number:CX financial_class charge_price_indicator
        courtesy_code credit_rating contract_code contract_effective_date contract_amount contract_period
        interest_code transfer_to_bad_debt_code transfer_to_bad_debt_date bad_debt_agency_code
        bad_debt_transfer_amount bad_debt_recovery_amount delete_account_indicator delete_account_date
        discharge_disposition discharged_to_location diet_type:CE servicing_facility bed_status account_status
        pending_location:PL prior_temporary_location:PL admit_date_time discharge_date_time""",
    "NK1": "set_id name:XPN relationship:CE address:XAD phone_number:XTN business_phone_number:XTN contact_role:CE",
    "MRG": "prior_patient_identifier_list:CX prior_alternate_patient_id:CX prior_patient_account_number:CX",
    "AL1": "set_id allergen_type:CE allergen:CE allergy_severity:CE allergy_reaction identification_date",
    "DG1": "set_id coding_method diagnosis_code:CE diagnosis_description diagnosis_date_time diagnosis_type",
    "ORC": """order_control placer_order_number:EI filler_order_number:EI placer_group_number:EI order_status
        response_flag quantity_timing parent date_time_of_transaction entered_by:XCN verified_by:XCN
        ordering_provider:XCN""",
    "OBR": """set_id placer_order_number:EI filler_order_number:EI universal_service_identifier:CE priority
        requested_date_time observation_date_time observation_end_date_time collection_volume
        collector_identifier:XCN specimen_action_code danger_code:CE relevant_clinical_information
        specimen_received_date_time specimen_source ordering_provider:XCN order_callback_phone_number:XTN
        placer_field_1 placer_field_2 filler_field_1 filler_field_2 results_date_time charge_to_practice
        diagnostic_service_section result_status""",
    "OBX": """set_id value_type observation_identifier:CE observation_sub_id observation_value units:CE
        references_range abnormal_flags probability nature_of_abnormal_test observation_result_status
        effective_date_of_reference_range user_defined_access_checks date_time_of_observation producers_id:CE
        responsible_observer:XCN observation_method:CE""",
    "NTE": "set_id source_of_comment comment comment_type:CE",
    ":CE": "identifier text coding_system alternate_identifier alternate_text alternate_coding_system",
    ":CX": """id_number check_digit check_digit_scheme assigning_authority:HD identifier_type_code
        assigning_facility:HD""",
    ":EI": "entity_identifier namespace_id universal_id universal_id_type",
    ":HD": "namespace_id universal_id universal_id_type",
    ":MSG": "message_code trigger_event message_structure",
    ":PL": "point_of_care room bed facility:HD location_status person_location_type building floor",
    ":XAD": "street_address other_designation city state_or_province zip_or_postal_code country address_type",
    ":XCN": "id_number family_name given_name second_names suffix prefix degree",
    ":XPN": "family_name given_name second_names suffix prefix degree name_type_code",
    ":XTN": "telephone_number use_code equipment_type email_address country_code area_code local_number extension",
}
_CORRECTIONS: Final = {
    ("OBX", 20): "observation_site",
    ("OBX", 21): "observation_instance_identifier",
    ("OBX", 22): "mood_code",
}
"""Version 2.5.1 reserves these fields for 2.6, and hl7apy gives them the names of the next three."""


@lru_cache(2048)
def number_of(owner: tuple[str, ...], name: str) -> int | None:
    """Returns the number of the field or component with this name, or None. `owner` is a segment, then the numbers of a
    field and a component: ("PID", "5").
    """
    return _short_names(owner).get(name) or names_in(owner).get(name)


def names_in(owner: tuple[str, ...]) -> dict[str, int]:
    """Maps the names of an HL7 segment's fields, or of the parts of a field or component, to their numbers."""
    segment = owner[0]
    parts = _parts(segment)
    for number in owner[1:]:
        parts = {str(at): part for at, part in enumerate(parts, 1)}.get(number, ("", ("leaf", ())))[1][1] or ()
    found: dict[str, int] = {}
    for at, (_, definition, *_) in enumerate(parts, 1):
        name = (len(owner) == 1 and _CORRECTIONS.get((segment, at))) or str(definition[3]).lower()
        found |= {spelling: at for spelling in _spellings(name, segment) if spelling not in found}
    return found | _short_names(owner)


def _parts(segment: str) -> Any:
    """Returns the definitions of a segment's fields in HL7 2.5.1. A newer segment has those of the last version."""
    if segment.startswith("Z"):
        return ()
    for version in (DEFAULT_VERSION, LAST_VERSION):
        if segment in (segments := definitions_of(version).SEGMENTS):
            return segments[segment][1] or ()
    return ()


def _spellings(name: str, segment: str) -> tuple[str, ...]:
    """Returns both accepted names of an HL7 field: the short form such as `set_id`, and hl7apy's `set_id_in1`."""
    short = re.sub(r"_e_g_.*", "", name.removesuffix(f"_{segment.lower()}"))
    return re.sub(r"_s(?=_|$)", "s", short), name


def _short_names(owner: tuple[str, ...]) -> dict[str, int]:
    words = _SHORT_NAMES.get(owner[0], "").split()
    for number in owner[1:]:
        word = {str(at): word for at, word in enumerate(words, 1)}.get(number, "")
        words = _SHORT_NAMES.get(":" + word.partition(":")[2], "").split()
    return {word.partition(":")[0]: at for at, word in enumerate(words, 1)}

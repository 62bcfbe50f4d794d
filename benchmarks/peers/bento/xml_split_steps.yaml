# As xml_split, with a value of the whole file, a filter and a lookup.
http: { enabled: false }
logger: { level: WARN }

input:
  read_until:
    check: "false"
    restart_input: true
    input:
      file:
        paths: ["drop/*"]
        scanner: { to_the_end: {} }
        delete_on_finish: true

pipeline:
  processors:
    - mapping: |
        let stock = content().parse_xml().Stock
        meta depot = $stock.Depot
        root = $stock.Item
    - unarchive: { format: json_array }
    # The benchmark writes labels.blobl, whose map `label` has the rows of the lookup as a constant.
    - mutation: |
        import "./labels.blobl"
        root.qty = this.qty.number()
        root.price = this.price.number()
        root.depot = @depot
        root.label = this.sku.apply("label")
        root = if this.qty == 0 { deleted() }

output:
  file: { path: out/all.jsonl, codec: lines }
